//! The authorization code flow with a redirect to loopback (RFC 8252 §7.3).

use std::net::Ipv4Addr;
use std::time::Duration;

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use tokio::net::TcpListener;

use super::oauth::{Failure, OAuth, random_text};
use super::{Tokens, browser, callback};

/// Longest wait for the person.
const DEADLINE: Duration = Duration::from_secs(300);

/// Opens the provider's page, and waits for its redirect to `port`; 0 is any free port.
pub(super) async fn run(
    oauth: &OAuth<'_>,
    port: u16,
    host: &mut Host<'_>,
) -> Result<Tokens, CliError> {
    let mut url = oauth
        .endpoints
        .authorization
        .clone()
        .ok_or(CliError::Flags(
            "the identity provider has no authorization endpoint; try -device",
        ))?
        .map_err(Failure::Invalid)?;
    let cannot_listen = |error| {
        CliError::Message(format!(
            "cannot listen on 127.0.0.1:{port}: {error}; choose another -callbackPort, or use -device"
        ))
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .await
        .map_err(cannot_listen)?;
    let address = listener.local_addr().map_err(cannot_listen)?;
    let name = if oauth.provider.redirects_to_localhost {
        "localhost"
    } else {
        "127.0.0.1"
    };
    let redirect_uri = format!("http://{name}:{}{}", address.port(), callback::PATH);
    let state = random_text();
    url.query_pairs_mut()
        .append_pair("response_type", "code")
        .append_pair("redirect_uri", &redirect_uri)
        .append_pair("state", &state)
        .extend_pairs(oauth.authorization_parameters());
    // Only AD FS has this scope, and it adds the claims to the ID token only in this mode.
    let mut scopes = oauth.provider.scopes.iter();
    if scopes.any(|scope| scope.rsplit('/').next() == Some("allatclaims")) {
        url.query_pairs_mut()
            .append_pair("response_mode", "form_post");
    }

    host.err(&format!(
        "Sign in with your browser. If it does not open, visit:\n\n  {url}\n\n"
    ))?;
    let redirect = tokio::time::timeout(
        DEADLINE,
        callback::wait(&listener, &state, &oauth.provider.issuer),
    );
    let command = browser::of_user(host).unwrap_or_else(|| browser::DEFAULT.to_owned());
    let code = browser::open_during(&command, &url, host, redirect).await?.map_err(|_| {
        CliError::Flags("the browser did not return within 5 minutes; if it runs on another machine, use -device")
    })?;
    let code = code.map_err(Failure::Refused)?;
    let grant = [
        ("grant_type", "authorization_code"),
        ("code", &code),
        ("redirect_uri", &redirect_uri),
    ];
    Ok(oauth.id_token(&grant).await?)
}
