//! The field of feature level 21, as its stored sample has it.

use chancery_raft_store::command::AttestAgent;

use crate::samples::{Sample, message};

pub(crate) fn records() -> Vec<(String, Sample)> {
    let attestation = AttestAgent {
        key_sha256: vec![1; 32],
        is_key_unproven: true,
        ..AttestAgent::default()
    };
    vec![(
        "record-attestation-with-unproven-key".to_owned(),
        message(attestation),
    )]
}
