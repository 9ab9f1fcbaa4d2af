//! The OAuth token endpoint of each swarm. It exchanges a WAG for an access token (RFC 7523 §2.1).
//!
//! | module | contents |
//! | --- | --- |
//! | `endpoint` | [`TokenEndpoint`]: the steps of a request |
//! | `request` | parses its form |
//! | `grant` | verifies its WAG |
//! | `limit` | rate limits |
//! | `refusal` | the errors |
//!
//! What an agent gets is decided behind [`Exchange`], by the rules of `Renew`. No node remembers a
//! grant: it works until it expires, and its access tokens expire no later.

mod endpoint;
mod grant;
mod limit;
mod refusal;
mod request;

pub use endpoint::{AccessToken, Exchange, TokenEndpoint};
pub use grant::Grant;
pub use limit::{Limit, Limits};
pub use refusal::Refusal;
pub use request::{TokenRequest, find_resource};

/// Parses `bytes` as the form of a request, for the fuzz target.
pub fn read_as_every_input(bytes: &[u8]) {
    if let Ok(request) = TokenRequest::parse(bytes) {
        let _ = find_resource(&["https://tools.example/mcp".to_owned()], &request.resource);
    }
}
