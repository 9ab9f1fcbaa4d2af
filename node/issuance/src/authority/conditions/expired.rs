//! Reports that all X.509 authorities had expired, until the agents that attested before the expiry
//! have attested again.

use chancery_raft_store::Directory;
use chancery_raft_store::model::AuthorityKind;
use chancery_telemetry::rfc3339;

use crate::authority::plan::{Lapse, lapse};

/// Without agents nothing shows that clients have the new root, so it is reported for this many
/// seconds.
const WITHOUT_AGENTS: i64 = 3_600;

/// The cause of `authorities_expired`, if it applies at `now` (Unix seconds).
pub(super) fn cause(directory: &Directory, now: i64) -> Option<String> {
    let authorities = directory.authorities_of(AuthorityKind::X509);
    let Lapse { last, ended_at } = lapse(authorities.map(|a| &**a), now)?;
    // Agents whose SVID had expired before the last authority existed were gone already.
    let agents = directory.agents_ended_before(last.expires_at.saturating_add(1));
    let missing = agents.filter(|a| a.expires_at >= last.issued_at).count();
    let effect = match missing {
        0 if directory.agent_count() > 0 || last.has_upstream_root() => return None,
        0 if now - ended_at > WITHOUT_AGENTS => return None,
        0 => "every copy of the trust bundle from before is out of date".to_owned(),
        1 => "1 agent has not attested again".to_owned(),
        _ => format!("{missing} agents have not attested again"),
    };
    Some(format!(
        "the last X.509 authority expired at {}, and the next one was created only at {}: {effect}",
        rfc3339(last.expires_at),
        rfc3339(ended_at)
    ))
}
