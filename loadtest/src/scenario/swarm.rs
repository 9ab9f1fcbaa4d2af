//! The phases of the scenario `swarm`.

use std::time::Duration;

use super::{Operation, Scenario};

impl Scenario {
    /// Whether the connections belong to the minter of a swarm, instead of attested agents.
    pub fn has_swarm(&self) -> bool {
        matches!(self.operation, Operation::Swarm | Operation::Revoke) || self.is_closed_loop()
    }

    /// Whether each connection sends its next call when the last one has ended.
    pub fn is_closed_loop(&self) -> bool {
        matches!(
            self.operation,
            Operation::MintX509 | Operation::MintWit | Operation::MintWag
        )
    }

    /// The phases of `swarm` in their order, each as a scenario. Those of length 0 are left out.
    /// The phase with the operation `swarm` is this scenario, and is never left out.
    pub fn phases(&self) -> Vec<Self> {
        let phase = |operation, duration, rate, batch| Self {
            operation,
            duration,
            rate,
            batch,
            ..self.clone()
        };
        let bulk = |operation, duration| phase(operation, duration, 0.0, self.bulk_batch);
        let phases = [
            bulk(Operation::MintX509, self.x509_duration),
            bulk(Operation::MintWit, self.wit_duration),
            bulk(Operation::MintWag, self.wag_duration),
            self.clone(),
            phase(Operation::Revoke, self.revoke_duration, self.revoke_rate, 1),
        ];
        let phases = phases.into_iter();
        phases
            .filter(|phase| phase.duration != Duration::ZERO)
            .collect()
    }
}
