//! The platforms in force, with their keys.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use chancery_base::environment::next_tick;
use chancery_conditions::catalogue::departments::PLATFORM_FAILING;
use chancery_identity::id::SpiffeId;
use chancery_issuance::signing::Job;
use chancery_oauth::Limit;
use chancery_sign_in::IssuerKeys;
use futures::future::join_all;

use crate::{EntryRules, Platform};

/// How often old keys are replaced, and the condition is updated.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Files are compared up to this size.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The platforms of the configuration. Clones share them.
#[derive(Clone, Default)]
pub struct Platforms {
    /// By name.
    served: Arc<ArcSwap<BTreeMap<String, Arc<Served>>>>,
    admin_ids: Arc<ArcSwap<BTreeSet<String>>>,
}

pub(crate) struct Served {
    pub(crate) platform: Arc<Platform>,
    pub(crate) keys: IssuerKeys,
    /// The contents of `ca_file` and `keys_file` just before `keys` read them.
    files: [Option<Vec<u8>>; 2],
    /// By the values of the identifying selectors.
    pub(crate) per_job: Limit<Vec<Option<BTreeSet<String>>>>,
}

impl Platforms {
    /// Continues with these platforms. It calls none of them, so a server starts while one is down.
    /// A platform with unchanged settings and files keeps its cached keys and its rate limits.
    ///
    /// # Errors
    /// A file cannot be used. Nothing has changed then.
    pub fn replace(&self, platforms: &[Platform]) -> Result<(), String> {
        let serve = |platform: &Platform| {
            let name = platform.name.clone();
            let files =
                [&platform.ca_file, &platform.keys_file].map(|path| contents(path.as_deref()?));
            if let Some(same) = self
                .get(&name)
                .filter(|old| *old.platform == *platform && old.files == files)
            {
                return Ok((name, same));
            }
            let served = Served {
                keys: (platform.keys()).map_err(|why| format!("platform {name:?}: {why}"))?,
                per_job: Limit::new("platforms.rate_per_job", platform.rate_per_job),
                platform: Arc::new(platform.clone()),
                files,
            };
            Ok((name, Arc::new(served)))
        };
        let served = platforms.iter().map(serve).collect::<Result<_, String>>()?;
        self.served.store(Arc::new(served));
        Ok(())
    }

    /// Sets the configuration's `admin_ids`, which no token gets.
    pub fn set_admin_ids<'a>(&self, ids: impl IntoIterator<Item = &'a SpiffeId>) {
        let ids = ids.into_iter().map(SpiffeId::to_string);
        self.admin_ids.store(Arc::new(ids.collect()));
    }

    /// The rules of the platform whose SPIFFE ID has this path.
    pub fn rules(&self, path: &str) -> Option<EntryRules> {
        let served = self.get(path.strip_prefix(Job::PLATFORMS)?)?;
        Some(EntryRules {
            platform: Arc::clone(&served.platform),
            admin_ids: self.admin_ids.load_full(),
        })
    }

    /// Keeps the keys current, so that requests do not wait for a platform. Never returns.
    pub async fn keep_keys(self) {
        loop {
            let served = self.served.load_full();
            let refreshed = served.iter().map(|(name, served)| async move {
                let why = served.keys.refresh().await.err()?;
                Some((name.clone(), format!("platform {name}: {why}")))
            });
            let failures = join_all(Vec::from_iter(refreshed)).await;
            PLATFORM_FAILING.replace(failures.into_iter().flatten());
            next_tick(CHECK_INTERVAL).await;
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<Arc<Served>> {
        self.served.load().get(name).cloned()
    }
}

fn contents(path: &Path) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut file = File::open(path).ok()?.take(FILE_BYTES_MAX);
    file.read_to_end(&mut bytes).ok()?;
    Some(bytes)
}
