//! The response of `FetchWITSVID`.

use std::sync::Arc;

use chancery_api::workload as api;
use chancery_base::environment;
use chancery_identity::bundle::Bundle;
use tonic::Code;
use zeroize::Zeroize as _;

use super::cache::{Lookup, WitSvids};
use super::svid::WitSvid;
use crate::snapshot::Identity;
use crate::workload::grpc::EncodedMessage;
use crate::workload::lineup::Lineup;
use crate::workload::messages::Refusal;

/// The valid WIT-SVIDs of a workload.
pub(in crate::workload) struct WitMessage {
    /// `None` while no WIT-SVID is valid, but one may arrive soon.
    pub(in crate::workload) message: Result<Option<EncodedMessage>, Refusal>,
    /// Those in the message.
    pub(in crate::workload) svids: Vec<Arc<WitSvid>>,
    /// Unix second at which the first one expires; `None` while one is pending.
    pub(in crate::workload) complete_until: Option<i64>,
}

/// The message for a workload with these identities. A stream keeps the WIT-SVIDs that it was `sent` until
/// they are replaced or refused. Other identities without a valid one are left out, but the first only if a
/// server has refused it. It is an error if the requests for all of them failed.
pub(in crate::workload) fn message(
    cache: &WitSvids,
    lineup: &Lineup<'_>,
    sent: &[Arc<WitSvid>],
    bundle: &Bundle,
) -> WitMessage {
    let now = environment::now();
    let mut response = api::WitsvidResponse::default();
    let mut svids = Vec::new();
    let (mut complete_until, mut failure) = (Some(i64::MAX), None);
    let mut has_first = true;
    for Identity { entry, .. } in &lineup.identities {
        let lookup = match lineup.kept.iter().any(|kept| kept.entry.id == entry.id) {
            true => Lookup::Pending,
            false => cache.get(entry, bundle, now),
        };
        let may_hold = match &lookup {
            Lookup::Valid(_) => false,
            Lookup::Pending => true,
            // Without its first identity, the stream ends with the cause.
            Lookup::Failed(refusal) => refusal.0 == Code::Unavailable && !svids.is_empty(),
        };
        let held = sent.iter().find(|svid| may_hold && svid.is_of(entry));
        complete_until = complete_until.filter(|_| held.is_none());
        match held.cloned().map_or(lookup, Lookup::Valid) {
            Lookup::Valid(svid) => {
                complete_until = complete_until.map(|until| until.min(svid.expires_at));
                response.svids.push(api::Witsvid {
                    spiffe_id: entry.spiffe_id.clone(),
                    wit_svid: svid.token.clone(),
                    wit_svid_key: svid.jwk.to_string(),
                    hint: entry.hint.clone(),
                });
                svids.push(svid);
            }
            // The next identity must not become the first.
            Lookup::Pending if response.svids.is_empty() => has_first = false,
            Lookup::Failed(refusal)
                if response.svids.is_empty() && refusal.0 == Code::Unavailable =>
            {
                failure = Some(refusal);
                break;
            }
            Lookup::Pending => complete_until = None,
            Lookup::Failed(refusal) => failure = Some(refusal),
        }
    }
    let complete_until = complete_until.filter(|_| has_first);
    let message = match (response.svids.is_empty(), complete_until) {
        _ if !has_first => Ok(None),
        (false, _) => Ok(Some(EncodedMessage::new(&response))),
        (true, None) => Ok(None),
        (true, Some(_)) => Err(failure.unwrap_or_else(Refusal::no_identity)),
    };
    for svid in &mut response.svids {
        svid.wit_svid_key.zeroize();
    }
    WitMessage {
        message,
        svids,
        complete_until,
    }
}
