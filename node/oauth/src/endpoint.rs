//! The steps of a token request: limits, form, grant, exchange, answer.

use std::net::SocketAddr;

use chancery_cluster::state_handle::StateHandle;
use chancery_transport::Source;
use chancery_web::oidc::OidcSite;
use chancery_web::swarms::{SwarmIssuers, of_token_endpoint};
use chancery_web::{Answer, Form, Found, Site};
use serde_json::json;

use crate::limit::Limit;
use crate::{Grant, Limits, Refusal, TokenRequest};

/// Issues access tokens. The server's services implement it.
#[tonic::async_trait]
pub trait Exchange: Send + Sync + 'static {
    /// The token for a valid grant, if its agent still has these rights.
    async fn exchange(
        &self,
        grant: Grant,
        request: &TokenRequest,
        from: Option<SocketAddr>,
    ) -> Result<AccessToken, Refusal>;
}

/// An issued token.
pub struct AccessToken {
    /// The compact form.
    pub token: String,
    /// Its lifetime in seconds.
    pub expires_in: i64,
    /// Its scopes.
    pub scopes: Vec<String>,
}

/// Adds the token endpoints to the pages of the OIDC listener.
pub struct TokenEndpoint<E> {
    site: OidcSite,
    state: StateHandle,
    issuers: SwarmIssuers,
    per_source: Limit<Source>,
    per_agent: Limit<String>,
    exchange: E,
}

impl<E: Exchange> TokenEndpoint<E> {
    /// Passes all other requests to `site`.
    pub fn new(
        site: OidcSite,
        state: StateHandle,
        issuers: SwarmIssuers,
        limits: Limits,
        exchange: E,
    ) -> Self {
        Self {
            site,
            state,
            issuers,
            per_source: Limit::new("oidc.token_rate_per_source", limits.per_source),
            per_agent: Limit::new("oidc.token_rate_per_agent", limits.per_agent),
            exchange,
        }
    }

    fn swarm<'a>(&self, path: &'a str) -> Option<&'a str> {
        self.site
            .pages(path)
            .into_iter()
            .find_map(of_token_endpoint)
    }

    async fn issue(
        &self,
        swarm: &str,
        issuer: &str,
        form: &Form<'_>,
    ) -> Result<AccessToken, Refusal> {
        let now = self.state.consensus().clock().boottime();
        // The proxy on a Unix socket knows the sources, and must limit them.
        for source in form.from.iter().flat_map(|from| Source::of(from.ip())) {
            self.per_source.take_scaled(source, source.factor(), now)?;
        }
        let request = TokenRequest::parse(form.body)?;
        let grant = Grant::verify(&self.state, swarm, issuer, &request.assertion)?;
        // One agent must not use up the rate of its whole swarm.
        self.per_agent.take(grant.member.id.to_string(), now)?;
        self.exchange.exchange(grant, &request, form.from).await
    }
}

#[tonic::async_trait]
impl<E: Exchange> Site for TokenEndpoint<E> {
    fn find(&self, path: &str) -> Found {
        self.site.find(path)
    }

    fn takes_form(&self, path: &str) -> bool {
        self.swarm(path).is_some() || self.site.takes_form(path)
    }

    async fn submit(&self, form: &Form<'_>) -> Option<Answer> {
        let Some(swarm) = self.swarm(form.path) else {
            return self.site.submit(form).await;
        };
        let issued = self
            .issue(swarm, &self.issuers.access_issuer(swarm)?, form)
            .await;
        chancery_telemetry::token_request(issued.as_ref().map_or_else(Refusal::code, |_| "ok"));
        Some(match issued {
            // RFC 6749 §5.1.
            Ok(issued) => Answer::ok(json!({
                "access_token": issued.token,
                "token_type": "Bearer",
                "expires_in": issued.expires_in,
                "scope": issued.scopes.join(" "),
            })),
            Err(refusal) => refusal.answer(),
        })
    }
}
