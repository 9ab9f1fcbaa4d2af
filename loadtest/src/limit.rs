//! Measures how many P-256 signatures this machine makes a second.

use std::time::Duration;

use chancery_base::environment::Stopwatch;
use futures::future::try_join_all;
use rcgen::{KeyPair, SigningKey as _};
use serde::{Deserialize, Serialize};
use tonic::Status;

/// About the signed part of a certificate or token.
const MESSAGE: [u8; 400] = [0x5a; 400];

/// The signature limit of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct SignatureLimit {
    /// P-256 signatures a second, on all cores together.
    pub rate: f64,
    /// Cores that signed.
    pub cores: usize,
}

impl SignatureLimit {
    /// Signs on all cores for `length`.
    ///
    /// # Errors
    /// A key cannot be generated or does not sign.
    pub async fn measure(length: Duration) -> Result<Self, Status> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let failed = |e: &dyn std::fmt::Display| Status::internal(format!("cannot sign: {e}"));
        let threads = (0..cores).map(|_| tokio::task::spawn_blocking(move || sign_for(length)));
        let rates = try_join_all(threads).await.map_err(|e| failed(&e))?;
        let rate: Result<f64, _> = rates.into_iter().sum();
        Ok(Self {
            rate: rate.map_err(|e| failed(&e))?,
            cores,
        })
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
