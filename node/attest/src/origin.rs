//! The origins of attested keys, and the refusal of a host whose origin is closed.

use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use chancery_client::attest::sshpop::public_key::PublicKey;
use chancery_conditions::catalogue::server::ORIGIN_CLOSED;
use chancery_identity::pki::SubjectKey;
use chancery_raft_store::model::{ClosedOrigin, Origin, OriginKind};

/// Longer than the five minutes that Kubernetes waits before it restarts a failing agent.
const REPORTED_FOR: Duration = Duration::from_secs(600);

/// Raises the condition, and returns the reason for the refused host, which does not name the other host.
/// The condition calls the locked or banned host `host`.
pub fn report_refusal(closed: &ClosedOrigin, host: &str) -> String {
    let origin = closed.origin.describe();
    let (state, command) = match closed.is_ban {
        true => ("banned", "chancery host list -banned"),
        false => ("locked", "chancery lock list"),
    };
    ORIGIN_CLOSED.note_for(
        REPORTED_FOR,
        &closed.origin.to_string(),
        format!("a new host was refused, because it used the {origin} of the {state} agent {host}"),
    );
    format!(
        "the {origin} admits no new hosts, because a host that had it is {state}; use another one, or see `{command}`"
    )
}

pub(crate) fn of_x509_key(key: &SubjectKey) -> Option<Origin> {
    match key {
        SubjectKey::Rsa { n: number, .. }
        | SubjectKey::Ec { point: number, .. }
        | SubjectKey::Ed25519(number) => Some(of_number(number)),
        SubjectKey::Other => None,
    }
}

pub(crate) fn of_ssh_key(key: &PublicKey) -> Origin {
    let (PublicKey::Rsa { n: number, .. }
    | PublicKey::Ecdsa(_, number)
    | PublicKey::Ed25519(number)) = key;
    of_number(number)
}

/// Only the modulus or the point counts, so a key has the same origin in every format of certificate.
fn of_number(number: &[u8]) -> Origin {
    Origin::new(OriginKind::PublicKey, hex::encode(digest(&SHA256, number)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_ssh_key_same_modulus_as_in_x509_is_the_same_origin() {
        let ssh = |n| Some(of_ssh_key(&PublicKey::Rsa { n, e: vec![3] }));
        let x509 = of_x509_key(&SubjectKey::Rsa {
            n: vec![77],
            e: vec![1, 0, 1],
        });
        assert_eq!(ssh(vec![77]), x509);
        assert_ne!(ssh(vec![91]), x509);
    }
}
