//! Lifetimes of SVIDs that are too long for the authorities that sign them.
//!
//! An SVID expires no later than the authority that signed it. A new authority takes over when a
//! sixth of the old one's lifetime is left, 7 days at most, so SVIDs that are valid for longer can
//! be shortened. SPIRE warns too. The server's own SVID is not checked: the server renews it with
//! each authority.

use std::time::Duration;

use chancery_base::duration::format_duration;

use super::Problem;
use super::checked::Issuance;

/// The part of an authority's lifetime that is left when the next one takes over.
const DIVISOR: u32 = 6;
/// The most that is left then.
const LEFT_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The next root enters the bundle when half of the old one's lifetime is left, and at most this.
const PREPARED_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);

/// For how long an agent that goes offline knows a valid root.
pub(super) fn root_known_for(ca_ttl: Duration) -> Duration {
    (ca_ttl / 2).min(PREPARED_MAX)
}

/// An agent that returns within `window` seconds must still know a valid root.
pub(super) fn check_returns(ca_ttl: Duration, window: u32) -> Option<Problem> {
    let known_for = root_known_for(ca_ttl);
    let message = format!(
        "is longer than {}, after which an offline agent may know no valid root; set issuance.ca_ttl to twice \
         this value, and for more than 720h keep the agents' trust bundle up to date",
        format_duration(known_for)
    );
    (u64::from(window) > known_for.as_secs()).then(|| Problem::new("agents.return_within", message))
}

/// Partners must fetch the bundle between the time when a root enters it and the time when it signs.
pub(super) fn check_refresh_hint(ca_ttl: Duration, hint: Duration) -> Option<Problem> {
    let waits = notice(ca_ttl);
    let message = format!(
        "is {}, but a new authority signs {} after it enters the bundle, so partners may reject its \
         SVIDs until their next fetch; set a shorter hint",
        format_duration(hint),
        format_duration(Duration::from_secs(waits.as_secs())),
    );
    (hint > waits).then(|| Problem::new("federation.bundle_endpoint.refresh_hint", message))
}

/// The schedule does not wait for Istio's proxies, whose certificates last `seconds`.
pub(super) fn check_proxies(ca_ttl: Duration, seconds: u32) -> Option<Problem> {
    let waits = Duration::from_secs(notice(ca_ttl).as_secs());
    let message = format!(
        "is longer than {}, the time for which a new root is in the bundle before it signs, so proxies would reject \
         its SVIDs; lower it, or raise issuance.ca_ttl",
        format_duration(waits)
    );
    (u64::from(seconds) > waits.as_secs()).then(|| Problem::new("istio.max_ttl", message))
}

/// Proxies renew at half of their certificates' lifetime, and a server that is cut off still gives them its old roots.
pub(super) fn check_stale_roots(stale_limit: Duration, seconds: u32) -> Option<Problem> {
    let max_ttl = Duration::from_secs(seconds.into());
    let message = format!(
        "is {}, less than twice issuance.stale_issuance_limit, so proxies that call a server without a quorum may lack a new \
         root when it signs; set it to {} or more, or lower that limit",
        format_duration(max_ttl),
        format_duration(2 * stale_limit),
    );
    (max_ttl < 2 * stale_limit).then(|| Problem::new("istio.max_ttl", message))
}

/// The time between the preparation of a root and its activation.
fn notice(ca_ttl: Duration) -> Duration {
    root_known_for(ca_ttl).saturating_sub((ca_ttl / DIVISOR).min(LEFT_MAX))
}

pub(super) fn check(issuance: &Issuance) -> Vec<Problem> {
    let guaranteed = (issuance.ca_ttl / DIVISOR).min(LEFT_MAX);
    let jwt = (!issuance.disable_jwt_svids).then_some(issuance.default_jwt_svid_ttl);
    let wit = issuance
        .enable_wit_svids
        .then_some(issuance.default_wit_svid_ttl);
    let lifetimes = [
        ("agent_ttl", Some(issuance.agent_ttl)),
        (
            "default_x509_svid_ttl",
            Some(issuance.default_x509_svid_ttl),
        ),
        ("default_jwt_svid_ttl", jwt),
        ("default_wit_svid_ttl", wit),
    ];
    let too_long = |(key, ttl): (&str, Option<Duration>)| {
        let ttl = ttl.filter(|ttl| *ttl > guaranteed)?;
        let longer_ca = if ttl <= LEFT_MAX {
            let ca_ttl = format_duration(ttl * DIVISOR);
            format!(", or issuance.ca_ttl to {ca_ttl} or more")
        } else {
            String::new()
        };
        let message = format!(
            "is {}, but SVIDs can be shorter before their authority is replaced; set it to {} or less{longer_ca}",
            format_duration(ttl),
            format_duration(guaranteed),
        );
        Some(Problem::new(format!("issuance.{key}"), message))
    };
    lifetimes.into_iter().filter_map(too_long).collect()
}
