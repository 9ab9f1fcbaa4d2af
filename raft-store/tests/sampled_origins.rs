//! Stored samples of origins.

use chancery_raft_store::command::{AttestAgent, ImportBan};
use chancery_raft_store::model::{
    Agent, ClosedOrigin, JoinToken, Lock, Origin, OriginKind, SignIn,
};

use crate::samples::{Sample, message};

pub(crate) fn records() -> Vec<(String, Sample)> {
    let key = Origin::new(OriginKind::PublicKey, "ab");
    let origin = || Some(Box::new(key.clone()));
    vec![
        (
            "record-agent-with-origin".to_owned(),
            message(Agent {
                origin: origin(),
                ..Default::default()
            }),
        ),
        (
            "record-join-token-with-origin".to_owned(),
            message(JoinToken {
                origin: origin(),
                ..Default::default()
            }),
        ),
        (
            "record-attestation-with-origin".to_owned(),
            message(AttestAgent {
                origin: origin(),
                ..Default::default()
            }),
        ),
        (
            "record-ban-with-origin".to_owned(),
            message(ImportBan {
                origin: origin(),
                ..Default::default()
            }),
        ),
        (
            "record-sign-in-with-origin".to_owned(),
            message(SignIn {
                origin: origin(),
                inviter: "boss".into(),
                ..Default::default()
            }),
        ),
        (
            "record-lock-with-origins".to_owned(),
            message(Lock {
                closed: OriginKind::ALL.map(|kind| Origin::new(kind, "a")).into(),
                ..Default::default()
            }),
        ),
        (
            "record-closed-origin".to_owned(),
            message(ClosedOrigin {
                origin: key.clone(),
                agent_path: "/a".into(),
                department: "ads".into(),
                is_ban: true,
            }),
        ),
        (
            "record-child-with-tainted-keys".to_owned(),
            crate::samples::message(chancery_raft_store::model::Child {
                tainted_key_ids: vec!["stolen".into()],
                ..crate::sampled_records::child()
            }),
        ),
    ]
}
