//! The first authority of a member that has its own keys.

use chancery_api::chancery::peer::v1::NodeStatusResponse;
use chancery_raft_store::command::{AuthorityName, Command, InheritAuthority};
use chancery_raft_store::model::{AuthorityKind, AuthorityStatus, KeyIntent, MemberRole};
use chancery_telemetry::rfc3339;

use super::{Driver, StepError};
use crate::authority::ca_keys::key_ref;
use crate::authority::plan::{PlanInput, Step, made_at};
use crate::authority::{kubelets, proxies};

impl Driver {
    /// Continues with an authority from before a restore, if this node has its key. Returns whether it does.
    pub(super) async fn inherit(&self, kind: AuthorityKind, slot: &str) -> Result<bool, StepError> {
        let node_id = self.state.consensus().me();
        let signer = self.ca_keys.signer();
        let all = self.state.local().authorities(kind);
        // A plugin replaces the keys of a slot that has no authority.
        if !KeyIntent::is_of_one_node(slot)
            || signer.kind().is_plugin()
            || self.state.local().intent(slot).is_some()
            || all.iter().any(|a| a.node_id == node_id)
        {
            return Ok(false);
        }
        let now = self.state.own_clock();
        let mut candidates: Vec<_> = all
            .iter()
            .rev()
            .filter(|a| a.can_be_inherited() && now < a.expires_at)
            .filter(|a| key_ref(a).is_some_and(|key| a.backend == signer.kind_of(&key).as_str()))
            .collect();
        // A backup from a wrong date also has the authorities that signed before.
        candidates.sort_by_key(|a| a.activated_at.is_some_and(|at| at > now));
        for vacant in candidates {
            let Ok((key, public)) = self.ca_keys.find_key(vacant).await else {
                continue;
            };
            if self.ca_keys.try_key(&key, &public).await.is_ok() {
                let authority = AuthorityName {
                    kind: kind.into(),
                    id: vacant.id.clone(),
                };
                self.write(Command::InheritAuthority(InheritAuthority {
                    authority,
                    node_id,
                    slot: slot.to_owned(),
                }))
                .await?;
                tracing::info!(local_authority_id = %vacant.id, "continuing with an authority from before the restore");
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Why a step must wait: it activates this member's first authority before federation partners, OIDC
    /// verifiers, kubelets and Istio's proxies have fetched it, although another member can sign.
    pub(super) fn wait_for_partners(&self, input: &PlanInput, step: &Step) -> Option<String> {
        let Step::Activate { kind, id } = step else {
            return None;
        };
        let of_kind = || input.authorities.iter().filter(|a| a.kind() == *kind);
        let next = of_kind().find(|a| a.id == *id && a.node_id == input.me && a.is_in_bundle())?;
        let signs =
            |node| of_kind().any(|a| a.node_id == node && a.status() == AuthorityStatus::Active);
        let others = self.members.statuses();
        let cache = |status: &NodeStatusResponse| {
            if kind.signs_tokens() {
                status.key_cache_seconds
            } else {
                0
            }
        };
        let hint = others
            .values()
            .map(|status| status.refresh_hint.max(cache(status)))
            .max()?;
        let directory = self.state.local();
        let sync = kubelets::sync_seconds(&directory, *kind, self.settings.bundle_sync_seconds);
        // Just after an installation or a recovery, the other members' roots are as new as this one.
        let unless_new = |seconds: u32| {
            let has_older_root = of_kind()
                .filter(|a| a.status() == AuthorityStatus::Active)
                .filter(|a| others.contains_key(&a.node_id))
                .any(|a| made_at(a) + i64::from(seconds) <= made_at(next));
            if has_older_root { seconds } else { 0 }
        };
        // No partner has a bundle from before the founding, but a proxy may have one from before this member.
        let is_founder = directory.cluster().past_epochs.is_empty()
            && directory.member(input.me)?.wanted() == MemberRole::Founding;
        let partners = match is_founder {
            true => 0,
            false => hint.max(unless_new(sync)),
        };
        let proxies = match *kind == AuthorityKind::X509 {
            true => {
                let configured = unless_new(self.settings.proxy_seconds);
                proxies::longest_seconds(&directory, configured, input.now)
            }
            false => 0,
        };
        let known_at = made_at(next) + i64::from(partners.max(proxies));
        let waits = input.now < known_at
            && (!is_founder || proxies > 0)
            && !signs(input.me)
            && !signs(0)
            && others
                .iter()
                .any(|(node, status)| status.not_ready.is_empty() && signs(*node));
        waits.then(|| format!("node {} begins to sign at {}", input.me, rfc3339(known_at)))
    }
}
