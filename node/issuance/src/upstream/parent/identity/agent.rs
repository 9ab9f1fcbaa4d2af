//! Authenticates with the X.509-SVID that a local agent gives this process, as SPIRE's servers do.

use std::path::{Path, PathBuf};

use chancery_api::workload::X509svidResponse;
use chancery_client::tls::ClientIdentity;
use chancery_client::workload::{ClientError, Svid, Updates};
use chancery_identity::id::TrustDomain;
use tonic::Code;

use super::Keeper;
use crate::upstream::UpstreamError;

/// Uses every SVID that the agent sends; the agent renews them. Never returns.
pub(super) async fn keep(keeper: Keeper, socket: PathBuf) {
    let mut updates = Updates::new(socket.clone());
    loop {
        let answer = updates.next().await;
        let answer = answer.map_err(|error| trouble(&error, &socket, &keeper.trust_domain));
        match answer.and_then(|answer| take(&keeper, &socket, &answer)) {
            Ok(()) => keeper.succeeded(),
            Err(trouble) => keeper.failed(trouble),
        }
    }
}

/// Uses the first SVID, which is the default one (SPIFFE Workload API §5.3).
fn take(keeper: &Keeper, socket: &Path, answer: &X509svidResponse) -> Result<(), UpstreamError> {
    let unusable = |why: String| {
        let socket = socket.display();
        UpstreamError::Unusable(format!(
            "the SVID from the agent at {socket} cannot be used: {why}"
        ))
    };
    let first = answer.svids.first();
    let first = first.ok_or_else(|| unusable("it has no X.509-SVID".into()))?;
    let svid = Svid::read(first).map_err(|error| unusable(error.to_string()))?;
    let domain = &keeper.trust_domain;
    if !svid.id.starts_with(&format!("spiffe://{domain}/")) {
        return Err(unusable(format!(
            "{} is not of the trust domain {domain}, which a parent and its downstream clusters must share",
            svid.id
        )));
    }
    let identity = ClientIdentity {
        chain: svid.chain,
        key: svid.key.to_vec(),
    };
    keeper.authenticate(&svid.id, svid.expires_at, &identity, svid.roots)
}

fn trouble(error: &ClientError, socket: &Path, domain: &TrustDomain) -> UpstreamError {
    let shown = socket.display();
    match error {
        ClientError::Refused(status) if status.code() == Code::PermissionDenied => {
            let user = rustix::process::geteuid().as_raw();
            UpstreamError::Unusable(format!(
                "the agent at {shown} has no identity for this process; create an entry for it at the parent: `chancery \
                 entry create -parentID <SPIFFE ID of that agent> -spiffeID spiffe://{domain}/<name of this cluster> \
                 -selector unix:uid:{user} -downstream`"
            ))
        }
        ClientError::Unreachable { .. } => UpstreamError::Unusable(format!(
            "{error}; start it, or name its Workload API's socket in the configuration"
        )),
        error => UpstreamError::Unusable(format!("the agent at {shown}: {error}")),
    }
}
