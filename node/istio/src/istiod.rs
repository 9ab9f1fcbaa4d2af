//! The Secret with the certificate by which istiod serves its proxies and its webhooks.
//!
//! Each leader creates a key of its own, and never reads the Secret.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_base::environment::next_tick;
use chancery_base::errors::chain;
use chancery_conditions::catalogue::server::ISTIO_NOT_PUBLISHED;
use chancery_identity::bundle::pem;
use chancery_issuance::authority::{Mint, X509Svid, generate_key};
use chancery_issuance::issue::Subject;
use chancery_issuance::signing::Holder;
use chancery_kubernetes::Resource;
use chancery_raft_store::Actor;
use chancery_raft_store::model::{AuthorityKind, AuthorityStatus};
use chancery_raft_store::standing::IdRights;
use serde_json::json;
use tokio::time::{Instant, sleep};
use zeroize::Zeroizing;

use crate::ca::to_pem;
use crate::roots::{INTERVAL, Publisher, RETRY_PAUSE};

const NAME: &str = "istiod-tls";
/// The Secret is written again after this time, in case it was deleted or changed.
const REWRITE_AFTER: Duration = Duration::from_secs(30);
/// The certificate lasts at least so many times as long as a kubelet needs to update the Secret in a pod.
const SYNC_TIMES_MIN: u32 = 4;

struct Issued {
    svid: X509Svid,
    /// PKCS#8 DER.
    key: Zeroizing<Vec<u8>>,
    /// Unix seconds.
    renew_at: i64,
    /// When the Secret was written, and with which roots.
    written: Option<(Instant, String)>,
}

impl Publisher<'_> {
    /// Never returns.
    pub(crate) async fn keep_secret(&self) {
        let name = &self.mesh.settings.name;
        let condition = ISTIO_NOT_PUBLISHED.scoped(format!("istiod of {name}"));
        let (mut issued, mut is_needed) = (None, false);
        loop {
            // istiod serves this certificate from its next start on, even while its own CA runs. From then on it
            // needs renewals, whatever happens to the ConfigMap.
            is_needed |= self.may_write() == Ok(true);
            let failure = match is_needed {
                true => self.update_secret(&mut issued).await.err(),
                false => None,
            };
            let has_failed = failure.is_some();
            condition.set(
                failure.map(|why| {
                    format!("the certificate of istiod in {name} is not renewed: {why}")
                }),
            );
            match has_failed {
                true => sleep(RETRY_PAUSE).await,
                false => next_tick(INTERVAL).await,
            }
        }
    }

    async fn update_secret(&self, issued: &mut Option<Issued>) -> Result<(), String> {
        let issued = match issued.take().filter(|issued| !self.is_due(issued)) {
            Some(current) => issued.insert(current),
            None => issued.insert(self.issue().await?),
        };
        let roots = to_pem(&self.ca.roots());
        let is_current = (issued.written.as_ref())
            .is_some_and(|(at, written)| at.elapsed() < REWRITE_AFTER && *written == roots);
        // A leader that lost its quorum must not overwrite the certificate of its successor.
        if is_current || self.ca.server.state.ensure_latest().await.is_err() {
            return Ok(());
        }
        let namespace = self.mesh.settings.istiod_namespace.as_str();
        let key = Zeroizing::new(pem("PRIVATE KEY", &issued.key));
        let secret = json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"name": NAME, "namespace": namespace},
            "data": {
                "tls.crt": STANDARD.encode(to_pem(&issued.svid.chain)),
                "tls.key": STANDARD.encode(key.as_bytes()),
                "ca.crt": STANDARD.encode(&roots),
            },
        });
        let failed = |error| format!("cannot write the Secret {namespace}/{NAME}: {error}");
        let path = Resource::v1("", "secrets").object(Some(namespace), NAME);
        let path = path.map_err(failed)?;
        self.mesh.api.apply(&path, &secret).await.map_err(failed)?;
        issued.written = Some((Instant::now(), roots));
        Ok(())
    }

    /// Half of its lifetime has passed, the clock was ahead, or its authority no longer signs.
    fn is_due(&self, issued: &Issued) -> bool {
        let state = &self.ca.server.state;
        let now = state.own_clock();
        let signs = state
            .local()
            .authorities_of(AuthorityKind::X509)
            .any(|a| a.id == issued.svid.authority_id && a.status() == AuthorityStatus::Active);
        !signs || !(issued.svid.issued_at..issued.renew_at).contains(&now)
    }

    async fn issue(&self) -> Result<Issued, String> {
        let (ca, actor) = (self.ca, Actor::internal("istio"));
        let begun = ca.server.signer.begin(&actor).await;
        let signing = begun.map_err(|status| status.message().to_owned())?;
        let id = ca.own_id("istiod")?;
        if IdRights::of(&ca.server.state.local(), id.path())
            .with_admin_ids(ca.is_admin_id(&id))
            .any()
        {
            return Err(format!(
                "{id} has rights in Chancery's API, which every reader of the Secret would get; remove them"
            ));
        }
        let (public_key, key) = generate_key().map_err(|error| chain(&error))?;
        let seconds = ca.max_ttl.max(SYNC_TIMES_MIN * ca.server.sync_seconds);
        let mint = Mint {
            id: &id,
            public_key: &public_key,
            dns_names: self.mesh.settings.istiod_dns_names.clone(),
            subject: Subject::of_svids(),
            ttl: i32::try_from(seconds).unwrap_or(i32::MAX),
        };
        let now = ca.server.state.own_clock();
        let sealed = signing.mint_x509(mint).await;
        let sealed = sealed.map_err(|error| chain(&error))?;
        let holder = Holder::Mesh {
            holder_path: &self.mesh.holder_path,
            path: id.path(),
            pod: None,
        };
        let svid = (signing.finish(holder).await)
            .and_then(|mut released| released.certificate(sealed))
            .map_err(|status| status.message().to_owned())?;
        tracing::info!(
            cluster = self.mesh.settings.name,
            expires_at = svid.expires_at,
            "the certificate of istiod is issued"
        );
        Ok(Issued {
            renew_at: now + (svid.expires_at - now) / 2,
            svid,
            key,
            written: None,
        })
    }
}
