//! The calls to the ACME server that order one certificate.

use std::time::Duration;

use chancery_api::chancery::web::v1::WebCertificate;
use instant_acme::{
    Account, AccountCredentials, AuthorizationStatus, ChallengeType, Identifier, NewAccount,
    NewOrder, OrderStatus, RetryPolicy,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};

use super::AcmeSettings;
use super::client::AcmeClient;
use super::shared::SharedState;

/// How long the server may take for its checks, and for signing.
const PATIENCE: Duration = Duration::from_secs(120);

/// Why there is no certificate.
#[derive(Debug, thiserror::Error)]
pub(super) enum OrderError {
    #[error("{0}")]
    Machine(String),
    #[error("the ACME server {url}")]
    Server {
        url: String,
        source: Box<instant_acme::Error>,
    },
    #[error("the account of the ACME server cannot be stored or read")]
    Account(#[from] serde_json::Error),
    #[error("the ACME server offers no tls-alpn-01 challenge for {0}")]
    NoChallenge(String),
    #[error(
        "the ACME server did not accept the answer to its challenge for {0}: the name must lead to the nodes' endpoints on port 443"
    )]
    Refused(String),
    #[error("the key or the certificate request cannot be created")]
    Request(#[from] rcgen::Error),
}

/// Orders a certificate, and returns `state` with it. All members get the answer to the challenge
/// before the server asks for it.
pub(super) async fn order(
    settings: &AcmeSettings,
    client: &AcmeClient,
    shared: &SharedState,
    mut state: WebCertificate,
) -> Result<WebCertificate, OrderError> {
    let AcmeSettings {
        directory_url: url,
        domain,
        ..
    } = settings;
    let server = |source| OrderError::Server {
        url: url.clone(),
        source: Box::new(source),
    };
    if state.directory_url != *url {
        state.account.clear();
        state.directory_url.clone_from(url);
    }
    let account = account(settings, client, &mut state).await?;
    let identifiers = [Identifier::Dns(domain.clone())];
    let mut order = account
        .new_order(&NewOrder::new(&identifiers))
        .await
        .map_err(server)?;
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization.map_err(server)?;
        if authorization.status == AuthorizationStatus::Valid {
            continue;
        }
        let mut challenge = authorization
            .challenge(ChallengeType::TlsAlpn01)
            .ok_or_else(|| OrderError::NoChallenge(domain.clone()))?;
        state.challenge = challenge.key_authorization().digest().as_ref().to_vec();
        shared
            .share(&mut state)
            .await
            .map_err(OrderError::Machine)?;
        challenge.set_ready().await.map_err(server)?;
    }
    let patience = RetryPolicy::new().timeout(PATIENCE);
    if order.poll_ready(&patience).await.map_err(server)? != OrderStatus::Ready {
        return Err(OrderError::Refused(domain.clone()));
    }
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::new([domain.clone()])?;
    params.distinguished_name = DistinguishedName::new();
    let request = params.serialize_request(&key)?;
    order.finalize_csr(request.der()).await.map_err(server)?;
    let chain = order.poll_certificate(&patience).await.map_err(server)?;
    state.challenge.clear();
    state.chain = chain.into_bytes();
    state.key = key.serialize_pem().into_bytes();
    Ok(state)
}

/// The account in `state`, or a new one.
async fn account(
    settings: &AcmeSettings,
    client: &AcmeClient,
    state: &mut WebCertificate,
) -> Result<Account, OrderError> {
    let server = |source| OrderError::Server {
        url: settings.directory_url.clone(),
        source: Box::new(source),
    };
    let client = client.with_current_roots().map_err(OrderError::Machine)?;
    let builder = Account::builder_with_http(Box::new(client));
    if !state.account.is_empty() {
        let credentials: AccountCredentials = serde_json::from_slice(&state.account)?;
        return builder.from_credentials(credentials).await.map_err(server);
    }
    let contact = settings
        .email
        .as_ref()
        .map(|email| format!("mailto:{email}"));
    let contact: Vec<&str> = contact.as_deref().into_iter().collect();
    let new = NewAccount {
        contact: &contact,
        terms_of_service_agreed: settings.tos_accepted,
        only_return_existing: false,
    };
    let created = builder.create(&new, settings.directory_url.clone(), None);
    let (account, credentials) = created.await.map_err(server)?;
    state.account = serde_json::to_vec(&credentials)?;
    Ok(account)
}
