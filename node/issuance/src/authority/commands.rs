//! Commands and names that several tasks share.

use chancery_base::environment::random;
use chancery_cluster::state_handle::StateHandle;
use chancery_hsm::KeyId;
use chancery_raft_store::command::{BeginKey, Command, RecordServerSvid};
use chancery_raft_store::model::{
    Authority, AuthorityKind, AuthorityStatus, KeyIntent, SigningRequest,
};

use super::ca_keys::CaKeys;
use crate::key_manager::free_label;

/// The command that announces a key before this node creates it.
pub(super) fn begin_key(state: &StateHandle, ca_keys: &CaKeys, slot: &str, epoch: u64) -> Command {
    let consensus = state.consensus();
    let mut key_label = format!("chancery/{}/{slot}/{epoch}", consensus.cluster_id());
    if ca_keys.signer().kind().is_plugin() {
        // The command is refused unless this state has the slot's last intent. The authority of that
        // intent may be missing here, but no earlier one.
        let directory = state.local();
        let authorities = AuthorityKind::ALL.map(|kind| directory.authorities(kind));
        let needed = authorities.iter().flatten();
        let needed = needed.filter(|a| {
            (a.slot == slot || (slot == SigningRequest::SLOT && a.certified_at != 0))
                && needs_key(a)
        });
        let last = directory.intent(slot).map(|intent| &*intent.key_label);
        let in_use: Vec<_> = needed.map(|a| &*a.key_label).chain(last).collect();
        key_label = free_label(&key_label, &in_use);
    }
    Command::BeginKey(BeginKey {
        slot: slot.to_owned(),
        epoch,
        node_id: consensus.me(),
        key_id: random::<{ KeyId::BYTES }>().to_vec(),
        key_label,
    })
}

/// Whether an authority signs now or later.
pub(super) fn needs_key(authority: &Authority) -> bool {
    matches!(
        authority.status(),
        AuthorityStatus::Prepared | AuthorityStatus::Active
    )
}

/// Records which authority issued this node's server SVID; false if that failed.
pub(super) async fn record_server_svid(state: &StateHandle, authority_id: &str) -> bool {
    let command = RecordServerSvid {
        node_id: state.consensus().me(),
        authority_id: authority_id.to_owned(),
    };
    match state.propose(Command::RecordServerSvid(command)).await {
        Ok(outcome) => outcome.accepted().is_ok(),
        Err(error) => {
            tracing::debug!(%error, "the server SVID's issuer is not recorded yet");
            false
        }
    }
}

/// A key id in SPIRE's form: 32 alphanumeric characters. It is derived from the random id of the
/// key, so a repeated try publishes the same id upstream.
pub(super) fn jwt_key_id(intent: &KeyIntent) -> String {
    const ALPHABET: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &intent.key_id);
    let (halves, _) = digest.as_ref().as_chunks::<16>();
    // 62^16 is less than 2^96, so the bias is not measurable.
    let characters = halves.iter().flat_map(|half| {
        let mut left = u128::from_be_bytes(*half);
        std::iter::repeat_with(move || {
            let character = ALPHABET[(left % 62) as usize];
            left /= 62;
            char::from(character)
        })
        .take(16)
    });
    characters.collect()
}
