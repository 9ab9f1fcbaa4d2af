//! Keeps the certificate of one domain valid.

use std::time::Duration;

use chancery_conditions::catalogue::process::WEB_CERTIFICATE_FAILING;

use super::AcmeSettings;
use super::client::AcmeClient;
use super::members::Members;
use super::order::order;
use super::shared::SharedState;
use super::store::AcmeStore;

/// How often a node asks the others for a newer state.
const INTERVAL: Duration = Duration::from_secs(60);
/// The same while it has no valid certificate.
const INTERVAL_WITHOUT: Duration = Duration::from_secs(10);
/// The same during the first minute, when the cluster may just be forming.
const INTERVAL_AT_START: Duration = Duration::from_secs(1);
/// How long the first order waits for members that do not answer or have not joined yet: the ACME
/// server may send its challenge to any of them.
const MEMBERS_WAIT: Duration = Duration::from_secs(60);
/// Wait after a failed order; it doubles each time. Public ACME servers allow few failures an hour.
const RETRY_MIN: Duration = Duration::from_secs(120);
const RETRY_MAX: Duration = Duration::from_secs(4 * 3_600);

/// Orders and renews the certificate of one domain while this node leads, and otherwise fetches it
/// from the other members.
pub struct Keeper {
    settings: AcmeSettings,
    client: AcmeClient,
    shared: SharedState,
    /// Failed orders in a row.
    failures: u32,
    /// Boot time before which no order is tried.
    retry_at: Duration,
}

/// Whether a certificate is missing, or in the last third of its lifetime.
fn is_due(validity: Option<(i64, i64)>, now: i64) -> bool {
    validity.is_none_or(|(begin, end)| now >= end - (end - begin) / 3)
}

fn is_valid(validity: Option<(i64, i64)>, now: i64) -> bool {
    validity.is_some_and(|(_, end)| now < end)
}

/// Wait after this many failures in a row.
fn retry_after(failures: u32) -> Duration {
    let doubled = 2_u32.saturating_pow(failures.saturating_sub(1));
    RETRY_MIN.saturating_mul(doubled).min(RETRY_MAX)
}

impl Keeper {
    /// For one of the domains in `store`.
    pub fn new(settings: AcmeSettings, store: AcmeStore, members: Members) -> Self {
        Self {
            shared: SharedState::new(settings.domain.clone(), store, members),
            settings,
            client: AcmeClient::default(),
            failures: 0,
            retry_at: Duration::ZERO,
        }
    }

    /// Never returns.
    pub async fn run(mut self) {
        let settings = &self.settings;
        if !settings.tos_accepted {
            tracing::warn!(
                directory_url = %settings.directory_url,
                "ACME Terms of Service have not been accepted. See the `tos_accepted` configurable"
            );
        }
        let consensus = self.shared.consensus().clone();
        let started = consensus.clock().boottime();
        loop {
            let seen = consensus.leadership();
            let is_complete = self.shared.fetch().await;
            let now = consensus.clock().now_unix_ms().div_euclid(1_000);
            let boottime = consensus.clock().boottime();
            let held = self.shared.held();
            let valid = held
                .as_ref()
                .is_some_and(|held| is_valid(held.validity, now));
            // A failed order may have been for another server, although the certificate is valid.
            let is_due = held.as_ref().is_none_or(|held| {
                is_due(held.validity, now)
                    || self.failures > 0
                    || held.state.directory_url != self.settings.directory_url
            });
            let is_starting = boottime.saturating_sub(started) < MEMBERS_WAIT;
            let waits = !is_complete && is_starting;
            if is_due && consensus.is_leader() && boottime >= self.retry_at && !waits {
                self.renew().await;
                continue;
            }
            if !consensus.is_leader() {
                WEB_CERTIFICATE_FAILING.clear(&self.settings.domain);
            }
            let interval = match (valid, is_starting) {
                (true, _) => INTERVAL,
                (false, true) => INTERVAL_AT_START,
                (false, false) => INTERVAL_WITHOUT,
            };
            consensus.leadership_changed(seen, interval).await;
        }
    }

    async fn renew(&mut self) {
        let domain = &self.settings.domain;
        let mut state = self
            .shared
            .held()
            .map(|held| held.state.clone())
            .unwrap_or_default();
        state.domain.clone_from(domain);
        tracing::info!(%domain, directory_url = %self.settings.directory_url, "ordering a certificate by ACME");
        let ordered = order(&self.settings, &self.client, &self.shared, state).await;
        let shared = match ordered {
            Ok(mut state) => self.shared.share(&mut state).await,
            Err(error) => Err(chancery_base::errors::chain(&error)),
        };
        match shared {
            Ok(()) => {
                self.failures = 0;
                WEB_CERTIFICATE_FAILING.clear(domain);
                let until = self
                    .shared
                    .held()
                    .and_then(|held| held.validity)
                    .map(|(_, end)| end);
                tracing::info!(%domain, expires_at = until, "got a certificate by ACME");
            }
            Err(error) => {
                self.failures += 1;
                let wait = retry_after(self.failures);
                self.retry_at = self.shared.consensus().clock().boottime() + wait;
                tracing::warn!(%domain, error, retry_after = ?wait, "cannot get a certificate by ACME");
                let cause = format_args!("cannot get a certificate for {domain} by ACME: {error}");
                WEB_CERTIFICATE_FAILING.raise(domain, cause);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_due_in_the_last_third_of_the_lifetime() {
        let quarter = Some((1_000, 1_090));
        for (now, due, valid) in [
            (1_000, false, true),
            (1_059, false, true),
            (1_060, true, true),
            (1_089, true, true),
            (1_090, true, false),
        ] {
            assert_eq!(
                (is_due(quarter, now), is_valid(quarter, now)),
                (due, valid),
                "{now}"
            );
        }
        assert!(is_due(None, 0) && !is_valid(None, 0));
    }

    #[test]
    fn retry_after_allows_five_orders_in_the_first_hour() {
        let mut at = Duration::ZERO;
        let mut tries = 0;
        for failures in 1.. {
            if at >= Duration::from_secs(3_600) {
                break;
            }
            tries += 1;
            at += retry_after(failures);
        }
        assert_eq!(tries, 5);
        assert_eq!(retry_after(u32::MAX), RETRY_MAX);
    }
}
