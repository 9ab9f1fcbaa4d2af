//! `chancery.access.v1`: sign-ins and role bindings.

pub(super) mod roles;
mod sign_ins;

use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_sign_in::{SUBJECT_BYTES_MAX, Settings};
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
    if text.len() > 2 * SUBJECT_BYTES_MAX || text.chars().any(char::is_control) {
        return Err(invalid("it is too long, or has control characters"));
    }
    let providers = |for_jobs| -> Vec<&str> {
        let all = settings.providers.iter();
        all.filter(|p| p.is_for_jobs() == for_jobs)
            .map(|p| &*p.name)
            .collect()
    };
    let unknown = |names: Vec<&str>| {
        invalid(&match names.is_empty() {
            true => "the server has no provider for it; add one to [sign_in] in its configuration"
                .to_owned(),
            false => format!(
                "it must name one of the providers {}, like user:PROVIDER:NAME",
                names.join(", ")
            ),
        })
    };
    match text.split_once(':') {
        Some(("job", name)) if providers(true).contains(&name) => Ok(text.to_owned()),
        Some(("job", _)) => Err(unknown(providers(true))),
        Some((kind @ ("user" | "group"), name)) if !name.is_empty() => {
            let people = providers(false);
            match (name.split_once(':'), people.as_slice()) {
                (Some((provider, _)), _) if people.contains(&provider) => Ok(text.to_owned()),
                (_, [only]) => Ok(format!("{kind}:{only}:{name}")),
                _ => Err(unknown(people)),
            }
        }
        _ => Err(invalid(
            "it must be user:NAME, group:NAME, job:NAME or a SPIFFE ID",
        )),
    }
}
