//! Turns the values that `changes::describe` writes back into withdrawals.

use chancery_audit_log::Timestamp;
use chancery_raft_store::apply::Withdrawal;
use chancery_raft_store::command::{AuthorityName, DepartmentName, ImportBan};
use chancery_raft_store::model::{
    AuthorityKind, Lock, LockKind, LockOwner, Origin, RetiredCluster, Selector,
};
use serde::Deserialize;
use serde_json::Value;

/// An event `state_changed`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ChangeEvent {
    /// The kind of object, such as `lock`.
    pub object: String,
    /// Name of the object.
    pub name: String,
    /// Who caused it.
    pub actor: String,
    /// The actor administers less than the whole cluster.
    pub restricted: bool,
    /// Name of the replicated command.
    pub command: String,
    /// When the cluster made the change, in RFC 3339.
    pub committed_at: String,
    /// Null if the object was created.
    pub before: Value,
    /// Null if the object was deleted.
    pub after: Value,
}

impl ChangeEvent {
    /// The last values of the object.
    pub fn values(&self) -> &Value {
        match self.after.is_null() {
            true => &self.before,
            false => &self.after,
        }
    }

    /// When the cluster made the change.
    pub fn time(&self) -> Timestamp {
        Timestamp::parse(&self.committed_at).unwrap_or_default()
    }

    /// `None` if it can neither take access away nor lift such a change.
    pub fn withdrawal(&self, trust_domain: &str) -> Option<Withdrawal> {
        let is_deleted = self.after.is_null();
        let is_set = |flag: &str| self.after[flag] == true && self.before[flag] != true;
        let department = || DepartmentName {
            name: self.name.clone(),
        };
        let path = || path_in(trust_domain, &self.name);
        Some(match self.object.as_str() {
            "lock" if is_deleted => Withdrawal::Unlock(self.lock()?),
            "lock" => Withdrawal::Lock(self.lock()?),
            "agent" if is_deleted && self.command != "prune_agents" => Withdrawal::Evict {
                path: path()?,
                lifts_ban: self.before["banned"] == true,
            },
            "agent" if is_set("banned") => Withdrawal::Ban(self.ban(path()?)),
            "agent"
                if self.after["member"]["removed"] == true
                    && self.before["member"]["removed"] != true =>
            {
                Withdrawal::RemoveServer(path()?)
            }
            "agent" if self.after["lasting_key"].is_string() => Withdrawal::RegisterLastingKey {
                path: path()?,
                key_sha256: hex::decode(self.text("lasting_key"))
                    .ok()?
                    .try_into()
                    .ok()?,
            },
            "department" if is_set("suspended") => Withdrawal::Suspend(department()),
            "department"
                if self.before["suspended"] == true && self.after["suspended"] == false =>
            {
                Withdrawal::Resume(department())
            }
            "retired_cluster" if !is_deleted => Withdrawal::RetireCluster(RetiredCluster {
                cluster_id: self.name.clone(),
                department: self.text("former_department").to_owned(),
                retired_at: self.number("retired_at"),
                with_successors: self.after["with_successors"] == true,
            }),
            "authority" if self.after["status"] == "revoked" => {
                Withdrawal::Revoke(self.authority()?)
            }
            "authority" if is_set("compromised") => Withdrawal::MarkCompromised(self.authority()?),
            // These commands remove only expired keys, and the date may have been wrong.
            "bundle_authority"
                if is_deleted
                    && !matches!(self.command.as_str(), "prune_bundle" | "append_bundle") =>
            {
                Withdrawal::RemoveFromBundle(self.authority()?)
            }
            "revocation" if self.after["withdrawn"] == true => Withdrawal::EndRevocation(path()?),
            "revocation" if !is_deleted => Withdrawal::RevokeInSwarm {
                path: path()?,
                at: self.time().seconds(),
                until: self.number("until"),
            },
            _ if is_deleted => Withdrawal::Delete(self.granting_object()?),
            _ => Withdrawal::Narrow(self.bound(trust_domain)?),
        })
    }

    /// ID, fingerprint and expiry, which identify a `bundle_authority`.
    pub(super) fn bundle_record(&self) -> (String, String, i64) {
        (
            self.name.clone(),
            self.text("fingerprint").to_owned(),
            self.number("expires_at"),
        )
    }

    fn lock(&self) -> Option<Lock> {
        let kind = [
            LockKind::Host,
            LockKind::Id,
            LockKind::Person,
            LockKind::Rekey,
        ]
        .into_iter()
        .find(|kind| kind.as_str() == self.text("kind"))?;
        let owner = [
            LockOwner::Platform,
            LockOwner::Department,
            LockOwner::Parent,
        ]
        .into_iter()
        .find(|owner| owner.as_str() == self.text("owner"))?;
        Some(Lock {
            kind: kind.into(),
            target: self.name.clone(),
            owner: owner.into(),
            department: self.text("department").to_owned(),
            reason: self.text("reason").to_owned(),
            created_by: self.actor.clone(),
            created_at: self.number("created_at"),
            until: self.number("until"),
            renew_before: self.number("renew_before"),
            refuse_before: self.number("refuse_before"),
            enforce_at: 0,
            repeat_at: self.number("repeat_at"),
            credentials_until: self.number("credentials_until"),
            set_by: Vec::new(),
            origin_ms: None,
            postponed_cutoff: self.values()["postponed_cutoff"].as_i64(),
            closed: self.texts("closed").filter_map(Origin::parse).collect(),
        })
    }

    fn ban(&self, path: String) -> ImportBan {
        ImportBan {
            path,
            attestation_type: self.text("attestor").to_owned(),
            selectors: self.selectors(),
            can_reattest: self.after["can_reattest"] == true,
            expires_at: 0,
            origin: Origin::parse(self.text("origin")).map(Box::new),
        }
    }

    fn authority(&self) -> Option<AuthorityName> {
        Some(AuthorityName {
            kind: AuthorityKind::from_name(self.text("kind"))?.into(),
            id: self.name.clone(),
        })
    }

    pub(super) fn selectors(&self) -> Vec<Selector> {
        let selectors = self
            .texts("selectors")
            .filter_map(|selector| selector.split_once(':'));
        selectors
            .map(|(kind, value)| Selector {
                kind: kind.into(),
                value: value.into(),
            })
            .collect()
    }

    pub(super) fn text(&self, field: &str) -> &str {
        self.values()[field].as_str().unwrap_or_default()
    }

    pub(super) fn texts(&self, field: &str) -> impl Iterator<Item = &str> {
        self.values()[field]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
    }

    pub(super) fn number(&self, field: &str) -> i64 {
        self.values()[field].as_i64().unwrap_or_default()
    }
}

pub(super) fn path_in(trust_domain: &str, id: &str) -> Option<String> {
    Some(
        id.strip_prefix("spiffe://")?
            .strip_prefix(trust_domain)?
            .to_owned(),
    )
}
