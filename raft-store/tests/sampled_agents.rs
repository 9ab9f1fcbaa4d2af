//! Stored samples of agents' keys, renewals, enrolments and remembered requests.

use chancery_raft_store::command::{Activation, AttestAgent, RenewAgent};
use chancery_raft_store::model::{Agent, DownstreamMember, Invitation, RequestMemory};

use crate::samples::{Sample, message};

pub(crate) fn records() -> Vec<(String, Sample)> {
    let attestation = AttestAgent {
        key_sha256: vec![1; 32],
        is_key_unproven: true,
        ..AttestAgent::default()
    };
    let renewal = RenewAgent {
        caller_serial: "1".into(),
        ..RenewAgent::default()
    };
    let invitation = Invitation {
        enrolled: vec![vec![2; 32]],
        ..Invitation::default()
    };
    let member = DownstreamMember {
        refused: true,
        ..DownstreamMember::default()
    };
    let memory = RequestMemory {
        applied_at: 3,
        ..RequestMemory::default()
    };
    let address = || "192.0.2.1".to_owned();
    vec![
        (
            "record-agent-with-address".to_owned(),
            message(Agent {
                address: address(),
                ..Agent::default()
            }),
        ),
        (
            "record-activation-with-address".to_owned(),
            message(Activation {
                address: address(),
                ..Activation::default()
            }),
        ),
        (
            "record-attestation-with-address-and-member".to_owned(),
            message(AttestAgent {
                address: address(),
                member: Some(Box::new(member.clone())),
                ..AttestAgent::default()
            }),
        ),
        (
            "record-request-memory-with-time".to_owned(),
            message(memory),
        ),
        (
            "record-attestation-with-unproven-key".to_owned(),
            message(attestation),
        ),
        ("record-refused-member".to_owned(), message(member)),
        ("record-renewal-with-caller".to_owned(), message(renewal)),
        (
            "record-invitation-with-enrolment".to_owned(),
            message(invitation),
        ),
    ]
}
