//! The form of a token request (RFC 7523 §2.1, RFC 8707 §2.2).

use chancery_web::swarms::GRANT_TYPE;
use url::{Url, form_urlencoded};

use crate::Refusal;

/// What a client asks for. Other parameters, such as `client_id`, are ignored.
pub struct TokenRequest {
    /// The WAG.
    pub(crate) assertion: String,
    /// The resource that the token is for.
    pub resource: String,
    /// The scopes; empty for all of the agent's.
    pub scopes: Vec<String>,
}

impl TokenRequest {
    pub(crate) fn parse(form: &[u8]) -> Result<Self, Refusal> {
        const NAMES: [&str; 4] = ["grant_type", "assertion", "resource", "scope"];
        let mut values = [const { None }; NAMES.len()];
        for (name, value) in form_urlencoded::parse(form) {
            // A parameter without a value counts as missing (RFC 6749 §3.2). One from a file may end
            // with a newline.
            let value = value.trim();
            let at = NAMES.iter().position(|known| *known == name);
            if let Some(at) = at.filter(|_| !value.is_empty())
                && values[at].replace(value.to_owned()).is_some()
            {
                return Err(match &*name {
                    "resource" => Refusal::Target(
                        "an access token is for one resource; request one token for each".into(),
                    ),
                    _ => Refusal::Request(format!("the parameter {name} is repeated")),
                });
            }
        }
        let [grant_type, assertion, resource, scope] = values;
        let missing = |name| {
            Refusal::Request(format!(
                "the parameter {name} is missing; send an application/x-www-form-urlencoded form"
            ))
        };
        if grant_type.ok_or_else(|| missing("grant_type"))? != GRANT_TYPE {
            return Err(Refusal::GrantType(format!(
                "grant_type must be {GRANT_TYPE}"
            )));
        }
        let no_resource = || {
            Refusal::Target(
                "the parameter resource is missing; set it to the URL of the tool".into(),
            )
        };
        let scopes = scope.iter().flat_map(|scope| scope.split_whitespace());
        Ok(Self {
            assertion: assertion.ok_or_else(|| missing("assertion"))?,
            resource: resource.ok_or_else(no_resource)?,
            scopes: scopes.map(str::to_owned).collect(),
        })
    }
}

/// The allowed resource that `requested` names. Clients may write a URL in another form, such as with
/// a slash for an empty path (RFC 3986 §6.2.3).
pub fn find_resource<'a>(allowed: &'a [String], requested: &str) -> Option<&'a String> {
    allowed.iter().find(|one| *one == requested).or_else(|| {
        let requested = Url::parse(requested).ok()?;
        allowed
            .iter()
            .find(|one| Url::parse(one).is_ok_and(|url| url == requested))
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parse_wrong_form_has_its_error_code() {
        for (form, code) in [
            ("{}", "invalid_request"),
            ("grant_type=client_credentials", "unsupported_grant_type"),
            ("grant_type=GRANT&resource=r", "invalid_request"),
            (
                "grant_type=GRANT&assertion=a&assertion=a&resource=r",
                "invalid_request",
            ),
            (
                "grant_type=GRANT&assertion=a&resource=r&scope=a&scope=b",
                "invalid_request",
            ),
            ("grant_type=GRANT&assertion=a&resource=", "invalid_target"),
            (
                "grant_type=GRANT&assertion=a&resource=r&resource=s",
                "invalid_target",
            ),
        ] {
            let parsed = TokenRequest::parse(form.replace("GRANT", GRANT_TYPE).as_bytes());
            assert_eq!(parsed.err().unwrap().code(), code, "{form}");
        }
    }

    #[test]
    fn find_resource_other_form_of_same_url_is_found() {
        let allowed = ["https://a.example", "https://b.example/mcp", "c"].map(str::to_owned);
        for (requested, found) in [
            ("HTTPS://A.example:443/", Some(0)),
            ("c", Some(2)),
            ("https://a.example/mcp", None),
            ("https://a.example.org", None),
            ("https://Aü.example", None),
            ("https://b.example/MCP", None),
            ("https://b.example/mcp/", None),
            ("https://b.example/mcp#part", None),
        ] {
            assert_eq!(
                find_resource(&allowed, requested),
                found.map(|at: usize| &allowed[at]),
                "{requested}"
            );
        }
    }

    proptest! {
        #[test]
        fn parse_encoded_form_returns_its_values(assertion in "[!-~]{1,40}", resource in "[!-~]{1,40}", scopes in prop::collection::vec("[!-~]{1,9}", 0..4)) {
            let mut form = form_urlencoded::Serializer::new(String::new());
            form.extend_pairs([("client_id", "any"), ("grant_type", GRANT_TYPE), ("resource", &resource), ("scope", &scopes.join(" "))]);
            let form = form.append_pair("assertion", &format!("{assertion}\r\n")).finish();
            let parsed = TokenRequest::parse(form.as_bytes()).unwrap();
            prop_assert_eq!((parsed.assertion, parsed.resource, parsed.scopes), (assertion, resource, scopes));
        }

        #[test]
        fn parse_any_bytes_are_refused(form: Vec<u8>) {
            prop_assert!(TokenRequest::parse(&form).is_err());
        }
    }
}
