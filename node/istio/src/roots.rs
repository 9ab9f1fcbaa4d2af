//! The ConfigMaps by which proxies verify this CA and istiod. A pod does not start without that of its namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_base::environment::next_tick;
use chancery_conditions::catalogue::server::ISTIO_NOT_PUBLISHED;
use chancery_identity::pem;
use chancery_kubernetes::{Error, Resource};
use kube::api::DynamicObject;
use serde_json::json;
use tokio::time::Instant;

use crate::ca::{IstioCa, Mesh, to_pem};
use crate::mirror::Mirror;

pub(crate) const CONFIG_MAPS: Resource = Resource::v1("", "configmaps");
pub(crate) const NAME: &str = "istio-ca-root-cert";
pub(crate) const KEY: &str = "root-cert.pem";
/// The annotation with a digest of the trust domain and the roots that were written. istiod keeps annotations when it
/// replaces the roots, so a constant would not show who wrote them.
const MARK: &str = "chancery/roots-sha256";
/// The annotation with the ID of the cluster that wrote them.
const WRITER: &str = "chancery/cluster-id";

pub(crate) const INTERVAL: Duration = Duration::from_millis(500);
/// Pause before a failed write is repeated.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// Pause before the same is written again. While istiod's own CA runs, it undoes each change at once.
const REWRITE_PAUSE: Duration = Duration::from_secs(10);
const WRITES_AT_A_TIME: usize = 8;

/// SHA-256 digests of certificates.
pub(crate) type Digests = BTreeSet<Vec<u8>>;

/// A ConfigMap.
pub(crate) struct Found {
    mark: Option<String>,
    writer: String,
    roots: Digests,
}

/// The last write to a namespace.
struct Written {
    repeat_at: Instant,
    error: Option<Error>,
}

/// The leader's view of one mesh.
pub(crate) struct Publisher<'a> {
    pub(crate) ca: &'a IstioCa,
    pub(crate) mesh: &'a Mesh,
    /// Whether each selected namespace is active.
    namespaces: Mirror<bool>,
    /// By namespace.
    config_maps: Mirror<Found>,
}

impl IstioCa {
    /// Never returns.
    pub(crate) async fn publish_to(&self, mesh: &Mesh) {
        let (api, name) = (&mesh.api, &mesh.settings.name);
        let publisher = Publisher {
            ca: self,
            mesh,
            namespaces: Mirror::new(namespace),
            config_maps: Mirror::new(config_map),
        };
        let labels = mesh.settings.namespace_selector.clone();
        let namespaces = api.watch_selected(Resource::NAMESPACES, labels, None);
        let config_maps =
            api.watch_selected(CONFIG_MAPS, None, Some(format!("metadata.name={NAME}")));
        tokio::join!(
            (publisher.namespaces).follow(format!("namespaces of {name}"), namespaces),
            (publisher.config_maps).follow(format!("ConfigMaps of {name}"), config_maps),
            publisher.keep_config_maps(),
            publisher.keep_secret(),
            publisher.keep_policies(),
        );
    }
}

impl Publisher<'_> {
    /// Whether the mesh is this CA's; `false` while that is unknown, or this cluster has no root yet.
    ///
    /// The ConfigMap of istiod's namespace decides for the whole mesh. Another CA's is taken over only if that changes
    /// nothing for the running proxies: they already trust a root of ours, and lose no other. Another cluster of this
    /// trust domain counts as the same CA only if it has a root in common with this one. That includes the cluster from
    /// whose backup this one was restored, because it may have revoked the backup's roots.
    pub(crate) fn may_write(&self) -> Result<bool, String> {
        self.ca.check_allowed()?;
        let issuer = &self.ca.server.issuer;
        let (own, wanted) = (digests(&issuer.bundle().roots()), digests(&self.ca.roots()));
        let namespace = &self.mesh.settings.istiod_namespace;
        let own_id = self.cluster_id();
        let config_maps = self.config_maps.objects();
        let Some(config_maps) = config_maps.as_ref().filter(|_| !own.is_empty()) else {
            return Ok(false);
        };
        let is_foreign = |found: &&Found| {
            !self.is_own(found) || (found.writer != own_id && found.roots.is_disjoint(&own))
        };
        let problem = match config_maps.get(namespace).filter(is_foreign) {
            Some(found) if found.roots.is_empty() => return Ok(true),
            Some(found) if found.roots.is_disjoint(&own) => "has no root of this cluster",
            Some(found) if !found.roots.is_subset(&wanted) => {
                "has a root that is in neither the trust bundle nor istio.extra_roots_file"
            }
            _ => return Ok(true),
        };
        Err(format!(
            "the ConfigMap {namespace}/{NAME} belongs to another CA, and {problem}. Restore that CA if it was lost, or move the mesh \
             as the guide to Istio says. If you give that CA up, delete this ConfigMap and restart the proxies"
        ))
    }

    fn cluster_id(&self) -> String {
        self.ca.server.state.local().cluster().id.clone()
    }

    /// Whether a cluster of this trust domain has written these roots.
    fn is_own(&self, found: &Found) -> bool {
        found.mark.as_ref() == Some(&self.mark(&found.roots))
    }

    fn mark(&self, roots: &Digests) -> String {
        let mut context = Context::new(&SHA256);
        context.update(self.ca.server.issuer.trust_domain().as_str().as_bytes());
        roots.iter().for_each(|root| context.update(root));
        STANDARD.encode(context.finish())
    }

    async fn keep_config_maps(&self) {
        let name = &self.mesh.settings.name;
        let condition = ISTIO_NOT_PUBLISHED.scoped(format!("roots of {name}"));
        let (mut roots, mut written) = (Vec::new(), BTreeMap::new());
        loop {
            let current = self.ca.roots();
            if current != roots {
                roots = current;
                written.clear();
            }
            let failure = match self.may_write() {
                Ok(true) => self.write_outdated(&roots, &mut written).await.err(),
                Ok(false) => None,
                Err(why) => Some(why),
            };
            condition
                .set(failure.map(|why| format!("the roots are not published in {name}: {why}")));
            next_tick(INTERVAL).await;
        }
    }

    async fn write_outdated(
        &self,
        roots: &[Vec<u8>],
        written: &mut BTreeMap<String, Written>,
    ) -> Result<(), String> {
        let (outdated, now) = (self.outdated(&digests(roots)), Instant::now());
        written.retain(|namespace, last| match last.error {
            Some(_) => outdated.contains(namespace),
            None => now < last.repeat_at,
        });
        let mut due = Vec::from_iter(outdated);
        due.retain(|namespace| {
            written
                .get(namespace)
                .is_none_or(|last| last.repeat_at <= now)
        });
        let pem = to_pem(roots);
        for some in due.chunks(WRITES_AT_A_TIME) {
            // A leader that lost its quorum must not overwrite the roots of its successor.
            if self.ca.server.state.ensure_latest().await.is_err() || self.ca.roots() != roots {
                break;
            }
            let writes = Vec::from_iter(some.iter().map(|namespace| self.write(namespace, &pem)));
            for (namespace, result) in some.iter().zip(futures::future::join_all(writes).await) {
                let error = result.err();
                let pause = error.as_ref().map_or(REWRITE_PAUSE, |_| RETRY_PAUSE);
                let repeat_at = Instant::now() + pause;
                written.insert(namespace.clone(), Written { repeat_at, error });
            }
        }
        let failed = Vec::from_iter(
            (written.iter())
                .filter_map(|(namespace, last)| Some((namespace, last.error.as_ref()?))),
        );
        match failed.first() {
            Some((namespace, error)) => Err(format!(
                "cannot write the ConfigMap {namespace}/{NAME} (1 of {}): {error}",
                failed.len()
            )),
            None => Ok(()),
        }
    }

    /// The namespaces whose ConfigMap is missing or differs. One that is no longer selected may still have proxies.
    fn outdated(&self, wanted: &Digests) -> BTreeSet<String> {
        let own_id = self.cluster_id();
        let (namespaces, config_maps) = (self.namespaces.objects(), self.config_maps.objects());
        let (Some(namespaces), Some(config_maps)) = (&*namespaces, &*config_maps) else {
            return BTreeSet::new();
        };
        let own = config_maps.iter().filter(|(_, found)| self.is_own(found));
        namespaces
            .keys()
            .chain(own.map(|(namespace, _)| namespace))
            .chain([&self.mesh.settings.istiod_namespace])
            .filter(|namespace| namespaces.get(*namespace) != Some(&false))
            .filter(|namespace| {
                let found = config_maps.get(*namespace);
                !found.is_some_and(|found| {
                    self.is_own(found) && found.writer == own_id && found.roots == *wanted
                })
            })
            .cloned()
            .collect()
    }

    async fn write(&self, namespace: &str, pem: &str) -> Result<(), Error> {
        let object = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {
                "name": NAME,
                "namespace": namespace,
                "labels": {"istio.io/config": "true"},
                "annotations": {MARK: self.mark(&digests_in(pem.as_bytes())), WRITER: self.cluster_id()},
            },
            "data": {KEY: pem},
        });
        let path = CONFIG_MAPS.object(Some(namespace), NAME)?;
        self.mesh.api.apply(&path, &object).await
    }
}

fn namespace(object: &DynamicObject) -> Option<(String, bool)> {
    let metadata = &object.metadata;
    Some((
        metadata.name.clone()?,
        metadata.deletion_timestamp.is_none(),
    ))
}

fn config_map(object: &DynamicObject) -> Option<(String, Found)> {
    let metadata = &object.metadata;
    let pem = object.data["data"][KEY].as_str().unwrap_or_default();
    let annotation = |name: &str| metadata.annotations.as_ref()?.get(name).cloned();
    let found = Found {
        mark: annotation(MARK),
        writer: annotation(WRITER).unwrap_or_default(),
        roots: digests_in(pem.as_bytes()),
    };
    Some((metadata.namespace.clone()?, found))
}

/// Of the certificates in a text; none if it is invalid.
pub(crate) fn digests_in(text: &[u8]) -> Digests {
    let certificates = pem::certificates(text).unwrap_or_default();
    digests(&Vec::from_iter(certificates.into_iter().map(|one| one.der)))
}

pub(crate) fn digests(certificates: &[Vec<u8>]) -> Digests {
    let each = certificates.iter();
    each.map(|der| digest(&SHA256, der).as_ref().to_vec())
        .collect()
}
