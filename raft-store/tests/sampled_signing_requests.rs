//! Stored samples of signing requests.

use chancery_raft_store::Command;
use chancery_raft_store::command::{RecordAuthority, SetSigningRequest};
use chancery_raft_store::model::{Authority, KeyIntent, SigningRequest};

use crate::samples::{Sample, message};

fn request() -> Option<SigningRequest> {
    Some(SigningRequest {
        csr: vec![1],
        public_key: vec![2],
    })
}

pub(crate) fn commands() -> Vec<Command> {
    vec![
        Command::SetSigningRequest(SetSigningRequest {
            epoch: 3,
            request: request(),
        }),
        Command::CertifyAuthority(RecordAuthority {
            authority: Some(Authority {
                certified_at: 4,
                ..Default::default()
            }),
        }),
    ]
}

pub(crate) fn records() -> Vec<(String, Sample)> {
    vec![(
        "record-waiting-key".to_owned(),
        message(KeyIntent {
            request: request(),
            ..Default::default()
        }),
    )]
}
