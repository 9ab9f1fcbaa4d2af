//! Removes secrets from text that goes into events.
//!
//! The SPIFFE ID of an agent with a join token contains the token, and entries name that ID as their
//! parent before the token is used. URLs may have a password, or a signature in their query.

use aws_lc_rs::digest::{SHA256, digest};
use serde_json::Value;

use crate::join_token_name;

const JOIN_TOKEN_PATH: &str = "/join_token/";

/// Redacts every string of a value.
pub fn value(value: &mut Value) {
    match value {
        Value::String(string) => *string = owned(std::mem::take(string)),
        Value::Array(items) => items.iter_mut().for_each(self::value),
        Value::Object(fields) => fields.values_mut().for_each(self::value),
        _ => {}
    }
}

/// The text without join tokens, and without the credentials in URLs.
pub fn text(text: &str) -> String {
    owned(text.to_owned())
}

/// As [`text`], without a copy if there is nothing to redact.
pub fn owned(text: String) -> String {
    let text = match text.contains(JOIN_TOKEN_PATH) {
        true => without_join_tokens(&text),
        false => text,
    };
    match memchr::memchr2(b'@', b'?', text.as_bytes()) {
        Some(_) => without_credentials(&text),
        None => text,
    }
}

/// What events have in place of this join token.
pub fn join_token(token: &str) -> String {
    join_token_name(digest(&SHA256, token.as_bytes()).as_ref())
}

fn without_join_tokens(text: &str) -> String {
    let mut parts = text.split(JOIN_TOKEN_PATH);
    let mut redacted = String::with_capacity(text.len());
    redacted.extend(parts.next());
    for part in parts {
        let is_other = |c: char| !c.is_ascii_alphanumeric() && !"-._".contains(c);
        let (token, rest) = part.split_at(part.find(is_other).unwrap_or(part.len()));
        redacted.extend([JOIN_TOKEN_PATH, &join_token(token), rest]);
    }
    redacted
}

fn without_credentials(text: &str) -> String {
    let mut parts = text.split("://");
    let mut redacted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_end = |c: char| c.is_whitespace() || c == '"';
        let (mut url, rest) = part.split_at(part.find(is_end).unwrap_or(part.len()));
        redacted.push_str("://");
        let authority = url.split(['/', '?']).next().unwrap_or_default();
        if let Some(at) = authority.rfind('@') {
            redacted.push_str("REDACTED");
            url = &url[at..];
        }
        match url.split_once('?') {
            Some((url, _)) => redacted.extend([url, "?REDACTED"]),
            None => redacted.push_str(url),
        }
        redacted.push_str(rest);
    }
    redacted
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn text_with_secrets_keeps_the_rest() {
        let hidden = "spiffe://a.org/spire/agent/join_token/sha256-2bb80d537b1da3e3";
        for (given, expected) in [
            (
                "spiffe://a.org/spire/agent/join_token/secret",
                hidden.to_owned(),
            ),
            (
                "parent \"spiffe://a.org/spire/agent/join_token/secret\" is bad",
                format!("parent \"{hidden}\" is bad"),
            ),
            (
                "https://user:p@ss@b.org/x?sig=1 failed",
                "https://REDACTED@b.org/x?REDACTED failed".to_owned(),
            ),
            ("https://b.org/a@b", "https://b.org/a@b".to_owned()),
            ("spiffe://a.org/web", "spiffe://a.org/web".to_owned()),
        ] {
            assert_eq!(text(given), expected);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn text_never_has_the_join_token(before in ".{0,20}", token in "[A-Z]{12}", after in "([/ \"é].{0,20})?") {
            let redacted = text(&format!("{before}/spire/agent/join_token/{token}{after}"));
            prop_assert!(!redacted.contains(&token), "{redacted}");
        }
    }
}
