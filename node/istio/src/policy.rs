//! The AuthorizationPolicy by which a mesh enforces locks. The leader writes it, and the server that sets a lock reads it back.
//!
//! It exists only while it denies something, because Istio refuses a DENY policy without rules. It is polled, because a watch
//! fails until Istio is installed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chancery_base::environment::next_tick;
use chancery_cluster::status::Holds;
use chancery_conditions::catalogue::server::{ISTIO_LOCKS_NOT_ENFORCED, ISTIO_NOT_PUBLISHED};
use chancery_issuance::authority::proxies::own_seconds;
use chancery_kubernetes::{Error, Resource};
use chancery_raft_store::model::{Lock, LockKind};
use futures::future::join_all;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use crate::ca::{IstioCa, Mesh};
use crate::denial::{Denial, Judge};
use crate::roots::{CONFIG_MAPS, INTERVAL, Publisher, RETRY_PAUSE};

const POLICIES: Resource = Resource::v1("security.istio.io", "authorizationpolicies");
const NAME: &str = "chancery-locks";
/// Waypoints ignore a policy without a target, and all other proxies one with a target.
const NAME_FOR_WAYPOINTS: &str = "chancery-locks-waypoints";
/// Istio does not enforce a policy with this annotation.
const DRY_RUN: &str = "istio.io/dry-run";
/// The policy is read again after this time, in case it was deleted or changed.
const COMPARE_AFTER: Duration = Duration::from_secs(10);
/// Longest wait of a lock or an unlock for the leader's write.
const CONFIRM_LIMIT: Duration = Duration::from_secs(10);
const CONFIRM_INTERVAL: Duration = Duration::from_millis(200);
/// Seconds by which the clocks of servers and proxies may differ.
const CLOCK_MARGIN: i64 = 30;

/// What a lock or a rekey does in one mesh.
pub struct MeshEffect {
    /// Name of its registrar.
    pub name: String,
    /// The policy denies the locked ID.
    pub is_denied: bool,
    /// Unix second at which the certificates of the stopped proxies have expired, and the policy changes for that reason.
    pub expired_at: Option<i64>,
    /// It has ztunnels, which close only the connections that the policy denies.
    pub is_ambient: bool,
    /// Why the mesh may lack the policy.
    pub failure: Option<String>,
}

impl IstioCa {
    /// For the records of one command. If it `is_written`, this waits until the meshes have the policy.
    pub async fn effects_of(&self, locks: &[Lock], is_written: bool) -> Vec<MeshEffect> {
        let each = (self.meshes.iter()).map(|mesh| self.effect_in(mesh, locks, is_written));
        join_all(Vec::from_iter(each)).await
    }

    /// Waits until the meshes no longer deny this SPIFFE ID. Returns a warning for each one that may.
    pub async fn confirm_unlock(&self, id: &str) -> Vec<String> {
        let principal = id.trim_start_matches("spiffe://");
        let meshes = Vec::from_iter(self.meshes.iter().filter(|mesh| mesh.settings.publish));
        let each = meshes.iter().map(|mesh| mesh.confirm(principal, false));
        let results = join_all(Vec::from_iter(each)).await;
        let warning = |(mesh, result): (&Mesh, Result<(), String>)| {
            let (name, why) = (&mesh.settings.name, result.err()?);
            Some(format!("the Istio mesh of {name} may still deny it: {why}"))
        };
        let all = meshes.into_iter().zip(results);
        all.filter_map(warning).collect()
    }

    async fn effect_in(&self, mesh: &Mesh, locks: &[Lock], is_written: bool) -> MeshEffect {
        let (principal, expired_at) = self.judge(mesh, |judge, _| {
            let mut of_ids = locks.iter().filter(|lock| lock.kind() == LockKind::Id);
            let expiries = locks.iter().filter_map(|lock| judge.expired_at(lock));
            let principal = of_ids.find_map(|lock| judge.principal(lock));
            (principal.map(str::to_owned), expiries.max())
        });
        let failure = if principal.is_none() && expired_at.is_none() {
            None
        } else if !mesh.settings.publish {
            Some("publish is false in istio.clusters, so no server writes its policy".to_owned())
        } else if let Some(principal) = principal.as_ref().filter(|_| is_written) {
            mesh.confirm(principal, true).await.err()
        } else {
            mesh.check_root_namespace().await.err()
        };
        MeshEffect {
            name: mesh.settings.name.clone(),
            is_denied: principal.is_some(),
            expired_at,
            is_ambient: !mesh.settings.node_proxies.is_empty(),
            failure,
        }
    }

    /// Calls `decide` with the current Unix second.
    fn judge<T>(&self, mesh: &Mesh, decide: impl FnOnce(&Judge<'_>, i64) -> T) -> T {
        let state = &self.server.state;
        let unconfirmed = Holds {
            everywhere: false,
            missing: Vec::new(),
        };
        let stale_for = unconfirmed.after(state.stale_limit()).as_secs();
        let now = state.own_clock();
        let directory = state.local();
        let lifetime = own_seconds(&directory, self.max_ttl, now);
        let judge = Judge {
            directory: &directory,
            cluster: &mesh.settings.name,
            valid_for: i64::from(lifetime) + stale_for.cast_signed() + CLOCK_MARGIN,
        };
        decide(&judge, now)
    }
}

impl Publisher<'_> {
    /// Never returns.
    pub(crate) async fn keep_policies(&self) {
        let name = &self.mesh.settings.name;
        let not_enforced = ISTIO_LOCKS_NOT_ENFORCED.scoped(name.as_str());
        let not_removed = ISTIO_NOT_PUBLISHED.scoped(format!("policy of {name}"));
        let (mut suspensions, mut last) = (BTreeMap::new(), Denial::default());
        let mut compare_at = Instant::now();
        loop {
            let wanted = self.denial(&mut suspensions);
            // A leader that lost its quorum must not overwrite the policy of its successor.
            if (wanted != last || compare_at <= Instant::now())
                && self.ca.server.state.ensure_latest().await.is_ok()
                && self.denial(&mut suspensions) == wanted
            {
                let is_empty = wanted.principals.is_empty();
                let (result, pause) = match self.may_write() {
                    Ok(true) => match self.mesh.write_policies(&wanted).await {
                        Ok(()) => (Ok(()), COMPARE_AFTER),
                        failed => (failed, RETRY_PAUSE),
                    },
                    Err(why) if !is_empty => (Err(why), RETRY_PAUSE),
                    // The conditions of the roots name the cause.
                    _ => (Ok(()), RETRY_PAUSE),
                };
                let failure = result.err();
                not_removed.set(failure.as_ref().filter(|_| is_empty).map(|why| {
                    format!("the mesh of {name} may deny IDs that are not locked: {why}")
                }));
                not_enforced.set(
                    (failure.filter(|_| !is_empty))
                        .map(|why| format!("the mesh of {name} may accept locked IDs: {why}")),
                );
                (last, compare_at) = (wanted, Instant::now() + pause);
            }
            next_tick(INTERVAL).await;
        }
    }

    /// A suspension has no date, so `suspensions` keeps the Unix second at which this leader first saw each.
    fn denial(&self, suspensions: &mut BTreeMap<String, i64>) -> Denial {
        self.ca.judge(self.mesh, |judge, now| {
            let suspended = judge.suspended();
            suspensions.retain(|name, _| suspended.contains(name));
            for name in suspended {
                suspensions.entry(name).or_insert(now);
            }
            judge.denial(suspensions.values().copied(), now)
        })
    }
}

impl Mesh {
    async fn write_policies(&self, wanted: &Denial) -> Result<(), String> {
        for name in [NAME, NAME_FOR_WAYPOINTS] {
            let is_needed = self.needs(name) && !wanted.principals.is_empty();
            let spec = is_needed.then(|| spec(name, json!(wanted.principals)));
            let written = self.write_policy(name, spec).await;
            written.map_err(|error| format!("cannot write {}: {error}", self.describe(name)))?;
        }
        if !wanted.principals.is_empty() {
            self.check_root_namespace().await?;
        }
        match wanted.left_out {
            0 => Ok(()),
            count => Err(format!(
                "{} has no room for {count} of them; unlock the IDs that no longer exist",
                self.describe(NAME)
            )),
        }
    }

    /// `None` deletes it.
    async fn write_policy(&self, name: &str, spec: Option<Value>) -> Result<(), Error> {
        let namespace = self.settings.root_namespace.as_str();
        let path = POLICIES.object(Some(namespace), name)?;
        if let Some(found) = self.read_policy(name).await? {
            let is_intact = denied_by(name, &found).is_some();
            if is_intact && spec.as_ref() == Some(&found["spec"]) {
                return Ok(());
            }
            // A write would keep the fields that somebody else has added.
            if spec.is_none() || !is_intact {
                let uid = found["metadata"]["uid"].as_str().unwrap_or_default();
                self.api.delete(&path, uid).await?;
            }
        }
        let Some(spec) = spec else {
            return Ok(());
        };
        let policy = json!({
            "apiVersion": "security.istio.io/v1",
            "kind": "AuthorizationPolicy",
            "metadata": {"name": name, "namespace": namespace},
            "spec": spec,
        });
        self.api.apply(&path, &policy).await
    }

    /// `None` also if Istio is not installed.
    async fn read_policy(&self, name: &str) -> Result<Option<Value>, Error> {
        let path = POLICIES.object(Some(self.settings.root_namespace.as_str()), name)?;
        match self.api.get::<Value>(&path).await {
            Err(error) if error.is_not_found() => Ok(None),
            found => found.map(Some),
        }
    }

    /// Waits until the policies deny a principal, or no longer do.
    async fn confirm(&self, principal: &str, is_denied: bool) -> Result<(), String> {
        let mut why = "Kubernetes' API server does not respond".to_owned();
        let confirmed = timeout(CONFIRM_LIMIT, async {
            while let Err(problem) = self.compare(principal, is_denied).await {
                why = problem;
                sleep(CONFIRM_INTERVAL).await;
            }
        });
        let is_confirmed = confirmed.await.is_ok();
        match (is_confirmed, is_denied) {
            (true, true) => self.check_root_namespace().await,
            (true, false) => Ok(()),
            (false, _) => Err(format!(
                "{why}. The leader keeps trying; see `chancery status`"
            )),
        }
    }

    async fn compare(&self, principal: &str, is_denied: bool) -> Result<(), String> {
        for name in [NAME, NAME_FOR_WAYPOINTS] {
            let policy = self.describe(name);
            let found = self.read_policy(name).await;
            let found = found.map_err(|error| format!("cannot read {policy}: {error}"))?;
            let denied = found.as_ref().and_then(|found| denied_by(name, found));
            if denied.is_some_and(|all| all.contains(principal)) != (is_denied && self.needs(name))
            {
                return Err(format!("{policy} is not up to date"));
            }
        }
        Ok(())
    }

    /// In another namespace, the policy would apply only to the pods there. Only istiod's default revision has this ConfigMap.
    async fn check_root_namespace(&self) -> Result<(), String> {
        let (namespace, own) = (
            self.settings.istiod_namespace.as_str(),
            &self.settings.root_namespace,
        );
        let unreadable =
            |error: Error| format!("cannot read the ConfigMap {namespace}/istio: {error}");
        let path = CONFIG_MAPS.object(Some(namespace), "istio");
        let path = path.map_err(unreadable)?;
        let found = match self.api.get::<Value>(&path).await {
            Err(error) if error.is_not_found() => return Ok(()),
            found => found.map_err(unreadable)?,
        };
        let mut lines = found["data"]["mesh"].as_str().unwrap_or_default().lines();
        let root = lines.find_map(|line| line.strip_prefix("rootNamespace:"));
        match root.map(|name| name.trim().trim_matches(['"', '\''])) {
            Some(root) if root != own.as_str() => Err(format!(
                "Istio's root namespace is {root:.63}, not {own}; set root_namespace in istio.clusters, or the chart's istio.rootNamespace"
            )),
            _ => Ok(()),
        }
    }

    fn needs(&self, name: &str) -> bool {
        name == NAME || !self.settings.node_proxies.is_empty()
    }

    fn describe(&self, name: &str) -> String {
        let namespace = &self.settings.root_namespace;
        format!("the AuthorizationPolicy {namespace}/{name}")
    }
}

fn spec(name: &str, principals: Value) -> Value {
    let mut spec =
        json!({"action": "DENY", "rules": [{"from": [{"source": {"principals": principals}}]}]});
    if name == NAME_FOR_WAYPOINTS {
        spec["targetRefs"] = json!([{"group": "gateway.networking.k8s.io", "kind": "GatewayClass", "name": "istio-waypoint"}]);
    }
    spec
}

/// The principals of a policy; `None` if somebody has changed anything else that matters.
fn denied_by<'a>(name: &str, policy: &'a Value) -> Option<BTreeSet<&'a str>> {
    let principals = &policy["spec"]["rules"][0]["from"][0]["source"]["principals"];
    let is_intact = policy["spec"] == spec(name, principals.clone())
        && policy["metadata"]["annotations"][DRY_RUN].is_null();
    let all = principals.as_array().filter(|_| is_intact)?;
    Some(all.iter().filter_map(Value::as_str).collect())
}
