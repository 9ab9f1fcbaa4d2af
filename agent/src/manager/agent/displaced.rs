//! Slows down attestations while another host attests as the same agent.

use std::time::Duration;

use chancery_base::backoff::Backoff;
use chancery_conditions::catalogue::agent::AGENT_DISPLACED;
use tokio::time::Instant;

/// Attestations that follow at once: a repeated call of this agent can replace its SVID too.
const AT_ONCE: u32 = 2;
/// The pause doubles with each attestation.
const PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(128));
/// After this time without another one, attestations are no longer counted.
const WINDOW: Duration = Duration::from_secs(5 * 60);

/// The attestations that this agent needed because its SVID was replaced.
#[derive(Default)]
pub(super) struct Displacements {
    count: u32,
    last: Option<Instant>,
    /// End of the current pause.
    pause_until: Option<Instant>,
}

impl Displacements {
    /// The cluster says that the SVID was replaced. Returns whether to attest now.
    pub(super) fn may_attest(&mut self) -> bool {
        let now = Instant::now();
        if self.last.is_some_and(|last| now - last > WINDOW) {
            *self = Self::default();
        }
        if self.count < AT_ONCE {
            return true;
        }
        let cause = format!(
            "another host has attested as this agent {} times",
            self.count + 1
        );
        AGENT_DISPLACED.note_for(WINDOW, "", cause);
        let pause = PAUSES.doubled(self.count);
        now >= *self.pause_until.get_or_insert(now + pause)
    }

    pub(super) fn attested(&mut self) {
        *self = Self {
            count: self.count + 1,
            last: Some(Instant::now()),
            pause_until: None,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn may_attest_repeated_displacements_wait_longer_until_they_end() {
        let mut displacements = Displacements::default();
        let mut seconds_waited = async || {
            let began = Instant::now();
            while !displacements.may_attest() {
                tokio::time::advance(Duration::from_secs(1)).await;
            }
            displacements.attested();
            began.elapsed().as_secs()
        };
        for expected in [0, 0, 4, 8, 16, 32, 64, 128, 128] {
            assert_eq!(seconds_waited().await, expected);
        }
        tokio::time::advance(2 * WINDOW).await;
        assert_eq!(seconds_waited().await, 0);
    }
}
