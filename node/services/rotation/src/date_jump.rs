//! What a rotation does after the servers' date has jumped ahead, and may be wrong.

use chancery_cluster::state_handle::StateHandle;
use chancery_department::sight::Sight;
use chancery_inspect::disruption;
use chancery_raft_store::model::{AuthorityKind, AuthorityStatus};

use crate::{Pass, Stage};

/// An authority that begins at most this far in the future keeps signing.
const JUMP_SECONDS_MAX: i64 = 60;

/// Authorities from a date that turns out to be wrong stop signing. A jump may also be an outage, so this is no error.
pub(crate) fn warning(state: &StateHandle) -> Option<String> {
    let time = state.cluster_time();
    let jump = time.unix_seconds() - time.settled().unix_seconds();
    (jump > JUMP_SECONDS_MAX).then(|| {
        format!(
            "in the last day the servers were off for {jump} s, or their date jumped ahead by that much. Check `date -u` there. \
             If it is wrong, correct it and rotate again: the correction undoes this rotation, or leaves roots that are not valid yet"
        )
    })
}

impl Pass<'_> {
    /// If the date is wrong, agents that look expired are running, but cannot fetch a new root. The rotation would not
    /// wait for them, and SPIRE's agent cannot return by itself.
    pub(crate) fn stops_for_date_jump(&mut self) -> bool {
        let state = &self.service.state;
        if !self.request.compromised
            || self.request.force
            || self.kind != AuthorityKind::X509
            || self.replaced(&[AuthorityStatus::Active]).is_empty()
            || warning(state).is_none()
        {
            return false;
        }
        let skipped = state.settled_clock()..state.own_clock();
        let directory = state.local();
        let hosts = disruption::spire_agents(
            &directory,
            &Sight::default(),
            directory
                .agents_after(0)
                .filter(|agent| skipped.contains(&agent.expires_at)),
            "They expired while the servers were off, or only look expired because the servers' date is wrong. Check `date -u` there. \
             If it is wrong, correct it first, or these hosts need a new trust bundle. If it is right, add -force",
        );
        drop(directory);
        hosts
            .map(|hosts| self.waits(Stage::Blocked, hosts))
            .is_some()
    }
}
