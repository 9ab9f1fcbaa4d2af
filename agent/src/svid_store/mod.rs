//! SVID stores: the X.509-SVIDs of entries with `storeSVID` are written to a store instead of being
//! served to workloads.
//!
//! The type of an entry's selectors names the store, and their values are `KEY:VALUE` and say where
//! the SVID goes, as in SPIRE.
//!
//! | module | what it does |
//! | --- | --- |
//! | `sync` | keeps one store equal to the snapshots |
//! | `written` | remembers what was written, so that it is deleted even after a restart |
//! | `file`, `k8s_secret`, `vault_kv` | the built-in stores |
//! | `external` | an `SVIDStore` plugin |

mod external;
mod file;
mod k8s_secret;
mod sync;
mod vault_kv;
mod written;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use chancery_client::credentials::Svid;
use chancery_identity::bundle::Bundle;
use chancery_plugin::{Kind, Plugins};
use futures::future::join_all;

use crate::entry::Entry;
use crate::snapshot::{Demand, Snapshots};
use external::External;
pub(crate) use file::FileStore;
pub(crate) use k8s_secret::K8sSecretSettings;
use k8s_secret::K8sSecretStore;
pub(crate) use vault_kv::VaultStore;

/// `[svid_store]`.
#[derive(Debug, Clone)]
pub(crate) struct StoreSettings {
    pub(crate) file: Option<FileStore>,
    pub(crate) k8s_secret: Option<K8sSecretSettings>,
    pub(crate) vault_kv: Option<VaultStore>,
}

/// Keeps all configured stores current until the manager stops publishing snapshots.
pub(crate) async fn run(
    settings: StoreSettings,
    plugins: &Plugins,
    data_dir: &Path,
    snapshots: Snapshots,
    demand: Demand,
) {
    fn unless_replaced<S: Store>(store: Option<S>, plugins: &Plugins) -> Option<S> {
        store.filter(|store| !plugins.has(Kind::SvidStore, store.name()))
    }
    let file = unless_replaced(settings.file, plugins);
    let k8s_secret = unless_replaced(settings.k8s_secret.map(K8sSecretStore::new), plugins);
    let vault_kv = unless_replaced(settings.vault_kv, plugins);
    let mut names = vec![
        file.as_ref().map(Store::name),
        k8s_secret.as_ref().map(Store::name),
        vault_kv.as_ref().map(Store::name),
    ];
    let external = || plugins.of(Kind::SvidStore);
    names.extend(external().map(|plugin| Some(plugin.name())));
    let external = external().map(|plugin| Some(External(plugin)));
    tokio::join!(
        sync::run(file, data_dir, snapshots.clone(), &demand),
        sync::run(k8s_secret, data_dir, snapshots.clone(), &demand),
        sync::run(vault_kv, data_dir, snapshots.clone(), &demand),
        join_all(external.map(|store| sync::run(store, data_dir, snapshots.clone(), &demand))),
        sync::warn_of_missing_stores(&names, snapshots.clone()),
    );
}

/// A store to which the agent writes SVIDs.
trait Store {
    /// Its section in the configuration, and the type of its entries' selectors.
    fn name(&self) -> &'static str;

    /// The selectors of an entry that this store reads.
    fn parameters(&self, entry: &Entry) -> Result<Parameters, String>;

    /// Where an entry's SVID goes: one line that is unique in this store.
    fn target(&self, entry: &Entry, parameters: &Parameters) -> Result<String, String>;

    /// Creates or replaces a secret.
    async fn put(&self, target: &str, secret: &Secret) -> anyhow::Result<()>;

    /// Deletes a secret. It is no error if it does not exist.
    async fn delete(&self, target: &str) -> anyhow::Result<()>;
}

/// The selectors of an entry by their keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Parameters(BTreeMap<String, String>);

impl Parameters {
    fn of(entry: &Entry, keys: &[&str]) -> Result<Self, String> {
        let mut values = BTreeMap::new();
        for selector in &entry.selectors {
            let pair = selector.value().split_once(':');
            let (key, value) = pair.filter(|(key, _)| keys.contains(key)).ok_or_else(|| {
                let keys = keys.join(", ");
                format!("selector {selector} is not KEY:VALUE with one of the keys {keys}")
            })?;
            if values.insert(key.to_owned(), value.to_owned()).is_some() {
                return Err(format!("two selectors have the key {key}; remove one"));
            }
        }
        Ok(Self(values))
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    fn required(&self, key: &str) -> Result<&str, String> {
        let missing = || format!("the entry needs a selector with the key {key}");
        self.get(key).ok_or_else(missing)
    }
}

/// What is stored for an entry.
#[derive(Clone)]
struct Secret {
    entry_id: String,
    parameters: Parameters,
    svid: Arc<Svid>,
    bundle: Arc<Bundle>,
    /// The bundles that the entry federates with.
    federated: Vec<Arc<Bundle>>,
}

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        // Bundles also change with each new JWT key, which no store contains.
        fn roots(secret: &Secret) -> impl Iterator<Item = impl PartialEq> {
            let bundles = secret.federated.iter().chain([&secret.bundle]);
            bundles.map(|bundle| (&bundle.trust_domain, &bundle.x509_authorities))
        }
        Arc::ptr_eq(&self.svid, &other.svid)
            && self.parameters == other.parameters
            && roots(self).eq(roots(other))
    }
}

impl Secret {
    /// Names and PEM of the federated bundles, for stores with file names.
    fn federated_files(&self) -> impl Iterator<Item = (String, String)> {
        let name = |bundle: &Bundle| format!("federated_bundle.{}.pem", bundle.trust_domain);
        self.federated.iter().map(move |b| (name(b), b.to_pem()))
    }
}

/// Whether a name is safe as one segment of a path or a URL.
fn is_plain_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    (1..=128).contains(&name.len()) && !name.starts_with('.') && name.chars().all(is_allowed)
}
