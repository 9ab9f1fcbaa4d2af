//! Measures how many P-256 signatures this machine makes a second.

use std::time::Duration;

use chancery_base::environment::Stopwatch;
use futures::future::try_join_all;
use rcgen::{KeyPair, SigningKey as _};
use serde::{Deserialize, Serialize};
use tonic::Status;

use crate::process::Process;

/// About the signed part of a certificate or token.
const MESSAGE: [u8; 400] = [0x5a; 400];
/// With a smaller part of the processor time, the limit is too low to scale targets.
const SHARE_MIN: f64 = 0.9;

/// The signature limit of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct SignatureLimit {
    /// P-256 signatures a second, on all cores together.
    pub rate: f64,
    /// Cores that signed.
    pub cores: usize,
}

impl SignatureLimit {
    /// Signs on all cores for `length`. Also returns a warning if other programs used the cores.
    ///
    /// # Errors
    /// A key cannot be generated or does not sign.
    pub async fn measure(length: Duration) -> Result<(Self, Option<String>), Status> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let failed = |e: &dyn std::fmt::Display| Status::internal(format!("cannot sign: {e}"));
        let cpu = || Some(Process::own().usage()?.cpu);
        let before = cpu();
        let threads = (0..cores).map(|_| tokio::task::spawn_blocking(move || sign_for(length)));
        let rates = try_join_all(threads).await.map_err(|e| failed(&e))?;
        let rate: Result<f64, _> = rates.into_iter().sum();
        let rate = rate.map_err(|e| failed(&e))?;
        let used = cpu()
            .zip(before)
            .map(|(now, before)| now.saturating_sub(before));
        let share = used.map(|used| used.div_duration_f64(length) / cores as f64);
        let warning = share.filter(|share| *share < SHARE_MIN).map(|share| {
            format!(
                "the signature limit was measured with {:.0} % of the processor time, so the targets are too easy; stop other programs",
                share * 100.0
            )
        });
        Ok((Self { rate, cores }, warning))
    }

    /// Signatures a second of one core, while all sign.
    pub fn per_core(&self) -> f64 {
        self.rate / self.cores as f64
    }
}

/// Signatures a second of this thread.
fn sign_for(length: Duration) -> Result<f64, rcgen::Error> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    // The first signature seeds the thread's random generator.
    key.sign(&MESSAGE)?;
    let clock = Stopwatch::start();
    let mut count = 0_u32;
    loop {
        key.sign(&MESSAGE)?;
        count += 1;
        let elapsed = clock.elapsed();
        if elapsed >= length {
            return Ok(f64::from(count) / elapsed.as_secs_f64());
        }
    }
}
