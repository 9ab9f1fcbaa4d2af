//! Decides what to do when no server has a certificate of a trusted CA.
//!
//! This is an attack, or the cluster was set up again while the agent was unavailable.

use std::time::Duration;

use crate::config::{Rebootstrap, RebootstrapMode};

/// Since when no server is trusted.
#[derive(Debug, Default)]
pub(crate) struct UnknownServers {
    /// By the boot clock, so that a wrong date does not make the agent drop its roots.
    since: Option<Duration>,
}

/// What to do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Retry later.
    Wait,
    /// Drop the stored roots and start with the configured trust bundle.
    Rebootstrap,
    /// Stop the agent.
    End,
}

impl UnknownServers {
    /// A trusted server answered.
    pub(crate) fn reset(&mut self) {
        self.since = None;
    }

    /// The next action at `now` (boot time). `can_attest` says whether the host can attest
    /// again.
    pub(crate) fn next_action(
        &mut self,
        now: Duration,
        config: &Rebootstrap,
        can_attest: bool,
    ) -> Action {
        let since = *self.since.get_or_insert(now);
        let is_allowed = match config.mode {
            RebootstrapMode::Never => false,
            RebootstrapMode::Auto => can_attest,
            RebootstrapMode::Always => true,
        };
        let elapsed = now.saturating_sub(since);
        match is_allowed {
            false => Action::End,
            true if elapsed < config.delay => Action::Wait,
            true => Action::Rebootstrap,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn actions(mode: RebootstrapMode, can_attest: bool, times: &[u64]) -> Vec<Action> {
        let delay = Duration::from_secs(10);
        let config = Rebootstrap { mode, delay };
        let mut unknown_servers = UnknownServers::default();
        let actions = times
            .iter()
            .map(|now| unknown_servers.next_action(Duration::from_secs(*now), &config, can_attest));
        actions.collect()
    }

    #[test]
    fn next_action_rebootstraps_only_if_allowed_and_after_the_delay() {
        let times = [100, 109, 110];
        let anew = [Action::Wait, Action::Wait, Action::Rebootstrap];
        assert_eq!(
            actions(RebootstrapMode::Never, true, &times),
            [Action::End; 3]
        );
        assert_eq!(
            actions(RebootstrapMode::Auto, false, &times),
            [Action::End; 3]
        );
        assert_eq!(actions(RebootstrapMode::Auto, true, &times), anew);
        assert_eq!(actions(RebootstrapMode::Always, false, &times), anew);
    }

    #[test]
    fn next_action_after_reset_starts_a_new_delay() {
        let config = Rebootstrap {
            mode: RebootstrapMode::Auto,
            delay: Duration::from_secs(10),
        };
        let mut unknown_servers = UnknownServers::default();
        assert_eq!(
            unknown_servers.next_action(Duration::from_secs(100), &config, true),
            Action::Wait
        );
        unknown_servers.reset();
        assert_eq!(
            unknown_servers.next_action(Duration::from_secs(111), &config, true),
            Action::Wait
        );
    }
}
