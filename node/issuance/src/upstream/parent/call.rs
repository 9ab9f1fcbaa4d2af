//! Calls to the upstream servers.

use std::time::Duration;

use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;
use chancery_api::spire::api::server::bundle::v1::{
    GetBundleRequest, PublishJwtAuthorityRequest, PublishWitAuthorityRequest,
};
use chancery_api::spire::api::server::svid::v1::NewDownstreamX509caRequest;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_api::spire::api::types;
use chancery_client::attest::{get_bundle, own_bundle};
use chancery_client::servers::{is_from_server, is_of_department};
use chancery_client::tls::is_stranger;
use chancery_identity::bundle::JwtAuthority;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::Parent;
use crate::upstream::{CALL_LIMIT, Minted, OMIT_KEYS_METADATA, UpstreamError};

/// Time limit for publishing a key, as in SPIRE.
const PUBLISH_LIMIT: Duration = Duration::from_secs(5);

/// Checks that a server answers this node.
pub(super) async fn reach(parent: &Parent) -> Result<(), UpstreamError> {
    within(CALL_LIMIT, async {
        let servers = parent.identity.servers().await?;
        let bundle = servers.call(get_roots).await;
        bundle.map(drop).map_err(|status| refused(parent, &status))
    })
    .await
}

/// Requests a CA certificate, and then the trust bundle, which says which roots are tainted.
pub(super) async fn mint_ca(
    parent: &Parent,
    csr: &[u8],
    ttl: i64,
) -> Result<Minted, UpstreamError> {
    within(CALL_LIMIT, async {
        let servers = parent.identity.servers().await?;
        let asked = NewDownstreamX509caRequest {
            csr: csr.to_vec(),
            preferred_ttl: i32::try_from(ttl).unwrap_or(i32::MAX),
        };
        let signed = servers.call(|channel| {
            let request = parent.request(asked.clone());
            async move {
                SvidClient::new(channel)
                    .new_downstream_x509ca(request)
                    .await
            }
        });
        let signed = signed.await.map_err(|status| refused(parent, &status))?;
        let bundle = servers.call(get_bundle).await.map_err(|s| trouble(&s))?;
        let bundle = own_bundle(&bundle, &parent.trust_domain);
        Ok(Minted {
            chain: signed.into_inner().ca_cert_chain,
            bundle: bundle.map_err(|why| UpstreamError::Refused(format!("its bundle: {why}")))?,
        })
    })
    .await
}

/// Publishes a key in the trust bundle of the whole trust domain.
pub(super) async fn publish_jwt_key(
    parent: &Parent,
    key: &JwtAuthority,
) -> Result<(), UpstreamError> {
    within(PUBLISH_LIMIT, async {
        let servers = parent.identity.servers().await?;
        let asked = PublishJwtAuthorityRequest {
            jwt_authority: Some(types::JwtKey {
                public_key: key.public_key().spki_der().to_vec(),
                key_id: key.kid().to_owned(),
                expires_at: key.expires_at(),
                tainted: false,
            }),
        };
        let published = servers.call(|channel| {
            let request = omit_keys(parent.request(asked.clone()));
            async move {
                let mut client = BundleClient::new(channel);
                client.publish_jwt_authority(request).await
            }
        });
        let published = published.await;
        published
            .map(drop)
            .map_err(|status| not_published(parent, &status))
    })
    .await
}

/// The same for a WIT key. A parent without WIT-SVIDs does not take it, which is no error: the key
/// is trusted in this cluster only.
pub(super) async fn publish_wit_key(
    parent: &Parent,
    key: &JwtAuthority,
) -> Result<(), UpstreamError> {
    within(PUBLISH_LIMIT, async {
        let servers = parent.identity.servers().await?;
        let asked = PublishWitAuthorityRequest {
            wit_authority: Some(types::WitKey {
                public_key: key.public_key().spki_der().to_vec(),
                key_id: key.kid().to_owned(),
                expires_at: key.expires_at(),
                tainted: false,
            }),
        };
        let published = servers.call(|channel| {
            let request = omit_keys(parent.request(asked.clone()));
            async move {
                match BundleClient::new(channel)
                    .publish_wit_authority(request)
                    .await
                {
                    Err(status) if status.code() != Code::Unimplemented => Err(status),
                    _ => Ok(()),
                }
            }
        });
        published
            .await
            .map_err(|status| not_published(parent, &status))
    })
    .await
}

/// Requests the trust bundle without its JWT and WIT keys, of which there may be thousands.
pub(super) async fn get_roots(channel: Channel) -> Result<types::Bundle, Status> {
    let request = GetBundleRequest {
        output_mask: Some(types::BundleMask {
            x509_authorities: true,
            ..types::BundleMask::default()
        }),
    };
    let bundle = BundleClient::new(channel).get_bundle(request).await?;
    Ok(bundle.into_inner())
}

/// The keys of the bundle arrive on the stream, so the response does not need them.
fn omit_keys<T>(mut request: Request<T>) -> Request<T> {
    let yes = MetadataValue::from_static("true");
    request.metadata_mut().insert(OMIT_KEYS_METADATA, yes);
    request
}

async fn within<T>(
    limit: Duration,
    answer: impl Future<Output = Result<T, UpstreamError>>,
) -> Result<T, UpstreamError> {
    let late = |_| UpstreamError::Unreachable(format!("no answer within {limit:?}"));
    tokio::time::timeout(limit, answer).await.map_err(late)?
}

/// The error of a call that publishes a key. A parent answers `FailedPrecondition` only for a revoked
/// key and for a suspended department.
pub(super) fn not_published(parent: &Parent, status: &Status) -> UpstreamError {
    match status.code() {
        Code::FailedPrecondition if !is_of_department(status) => UpstreamError::KeyRevoked,
        _ => refused(parent, status),
    }
}

/// The error of a failed call that requires a downstream entry.
pub(super) fn refused(parent: &Parent, status: &Status) -> UpstreamError {
    if status.code() == Code::PermissionDenied {
        return parent.identity.refused(status.message());
    }
    if !is_from_server(status) {
        parent.identity.disconnected();
    }
    trouble(status)
}

/// The error of a failed call.
pub(super) fn trouble(status: &Status) -> UpstreamError {
    if is_stranger(status) {
        return UpstreamError::Unusable(
            "this node does not trust the certificates of the parent's servers; configure the parent's trust \
             bundle, which `chancery bundle show` prints there, or enrol the department again"
                .to_owned(),
        );
    }
    let text = format!("{} ({:?})", message_of(status), status.code());
    match status.code() {
        Code::Unavailable
        | Code::ResourceExhausted
        | Code::DeadlineExceeded
        | Code::Cancelled
        | Code::Unknown
        | Code::Internal
        | Code::Aborted => UpstreamError::Unreachable(text),
        _ => UpstreamError::Refused(text),
    }
}

/// The message of an error; for a failed connection its cause.
fn message_of(status: &Status) -> String {
    let mut cause: &dyn std::error::Error = status;
    while let Some(source) = cause.source() {
        cause = source;
    }
    match std::error::Error::source(status) {
        None => status.message().to_owned(),
        Some(_) => cause.to_string(),
    }
}
