//! `chancery.access.v1`: sign-ins and role bindings.

pub(super) mod roles;
mod sign_ins;

use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_sign_in::Settings;
use tonic::Status;

pub(crate) use self::roles::RolesService;
pub(crate) use self::sign_ins::SignInsService;

/// The subject that a request means. The provider may be left out if there is one for people.
pub(super) fn subject(
    trust_domain: &TrustDomain,
    settings: &Settings,
    text: &str,
) -> Result<String, Status> {
    let invalid = |why: &str| Status::invalid_argument(format!("invalid subject: {why}"));
    if text.starts_with("spiffe://") {
        let id =
            SpiffeId::parse(text).and_then(|id| id.require_workload(trust_domain).map(|()| id));
        return Ok(id.map_err(|error| invalid(&error.to_string()))?.to_string());
    }
    chancery_sign_in::subject(settings, text).map_err(|why| invalid(&why))
}
