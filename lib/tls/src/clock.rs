//! The clock of rustls.

use std::time::Duration;

use chancery_base::environment::Clock;
use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;

/// Makes rustls use a [`Clock`] instead of the system time.
#[derive(Debug, Clone)]
pub struct TlsClock(std::sync::Arc<dyn Clock>);

impl TlsClock {
    /// TLS uses the time of `clock`.
    pub fn new(clock: std::sync::Arc<dyn Clock>) -> Self {
        Self(clock)
    }
}

impl TimeProvider for TlsClock {
    fn current_time(&self) -> Option<UnixTime> {
        // Before 1970 there is no `UnixTime`, and rustls fails the handshake.
        let ms = u64::try_from(self.0.now_unix_ms()).ok()?;
        Some(UnixTime::since_unix_epoch(Duration::from_millis(ms)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use chancery_base::environment::testing::ManualClock;

    use super::*;

    #[test]
    fn current_time_is_that_of_the_clock() {
        let clock = Arc::new(ManualClock::at_unix_ms(5_000));
        let tls = TlsClock::new(clock.clone());
        assert_eq!(tls.current_time().map(|t| t.as_secs()), Some(5));
        clock.advance(Duration::from_secs(2));
        assert_eq!(tls.current_time().map(|t| t.as_secs()), Some(7));
        assert!(
            TlsClock::new(Arc::new(ManualClock::at_unix_ms(-1)))
                .current_time()
                .is_none()
        );
    }
}
