//! Verifies nodes by their pinned keys, or by a trust bundle while no key is known.
//!
//! With pins, the bundle is never used: a downstream CA could sign the server's SPIFFE ID. Pins also
//! outlast the rotation of roots.

use std::io;
use std::path::Path;
use std::sync::Arc;

use chancery_client::node_keys;
use chancery_client::tls::{self, Trust};
use chancery_identity::bundle;
use chancery_identity::id::TrustDomain;
use chancery_tls::roots_file::{RootsFileError, read_certificates};
use rustls::client::Resumption;
use rustls::{CertificateError, ClientConfig};

use super::Node;
use super::credentials::{Credentials, Presented};
use crate::contexts::Context;
use crate::error::CliError;

const UNKNOWN_KEY: &str = "if the cluster was restored or all its nodes were replaced, \
    run `chancery context add` again with -force, or sign in with a new invitation";
/// The same if the keys were learned by this command, and are not stored.
const UNKNOWN_KEY_SINCE_START: &str =
    "if the cluster was restored or all its nodes were replaced, run this command again";

/// The TLS configuration for new connections. It reads the credentials again, so that a command
/// that runs for long gets a renewed SVID or a new sign-in.
pub(super) async fn client_config(
    context: &Context,
    pins: &[Node],
    credentials: &Credentials,
) -> Result<Arc<ClientConfig>, CliError> {
    let presented = credentials.load().await?;
    let trust = pins
        .is_empty()
        .then(|| by_bundle(context, &presented))
        .transpose()?;
    let mut config = tls::client_config(trust, presented.identity.as_ref())
        .map_err(|error| CliError::Message(format!("the client's key cannot be used: {error}")))?;
    if !pins.is_empty() {
        node_keys::pin(
            &mut config,
            pins.iter().map(|node| node.key_sha256.clone()).collect(),
            if context.nodes.is_empty() {
                UNKNOWN_KEY_SINCE_START
            } else {
                UNKNOWN_KEY
            },
        );
    }
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

/// Whether these causes of failed connections include a server whose key is not pinned.
pub(crate) fn has_unknown_key(causes: &str) -> bool {
    causes.contains(UNKNOWN_KEY) || causes.contains(UNKNOWN_KEY_SINCE_START)
}

/// Why a handshake failed, and what to do.
pub(super) fn explain(error: &io::Error) -> String {
    match error.get_ref().and_then(|error| error.downcast_ref()) {
        Some(rustls::Error::General(text)) => text.clone(),
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "its certificate does not chain to the trust bundle; get the current bundle with `chancery bundle show` \
             on a server"
                .to_owned()
        }
        Some(rustls::Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure)) => {
            "its certificate does not have the SPIFFE ID of a server; check the address".to_owned()
        }
        _ => format!("the TLS handshake failed: {error}; check that this is the port of `api.address`"),
    }
}

fn by_bundle(context: &Context, presented: &Presented) -> Result<Trust, CliError> {
    let named = context
        .trust_domain
        .as_deref()
        .map(TrustDomain::parse_name_or_id)
        .transpose()?;
    if let Some(path) = &context.trust_bundle {
        return from_file(
            path,
            named.or_else(|| Some(presented.bundles.first()?.trust_domain.clone())),
        );
    }
    let is_wanted = |trust: &&Trust| {
        named
            .as_ref()
            .is_none_or(|named| *named == trust.trust_domain)
    };
    let found = presented.bundles.iter().find(is_wanted).cloned();
    found.ok_or(CliError::Flags(
        "there is no trust bundle to verify the server with; pass -trustBundle, or -context with the name of a context",
    ))
}

fn from_file(path: &Path, trust_domain: Option<TrustDomain>) -> Result<Trust, CliError> {
    let invalid =
        |why: &str| CliError::Message(format!("the trust bundle {} {why}", path.display()));
    let roots = read_certificates(path).map_err(|error| match error {
        RootsFileError::Empty => {
            invalid("has no certificate; write it with `chancery bundle show` on a server")
        }
        error => invalid(&error.to_string()),
    })?;
    let mut named = roots
        .iter()
        .filter_map(|root| TrustDomain::parse_name_or_id(&bundle::uri(root)?).ok());
    let of_roots = named
        .next()
        .filter(|first| named.all(|other| other == *first));
    let trust_domain = trust_domain.or(of_roots);
    Ok(Trust {
        trust_domain: trust_domain
            .ok_or_else(|| invalid("does not name one trust domain; pass -serverTrustDomain"))?,
        roots,
    })
}
