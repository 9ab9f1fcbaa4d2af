//! Removes secrets that reach logs and conditions through the text of users, plugins and other servers.

use chancery_audit_log::redact;
use serde_json::Value;

/// How JWTs, invitations and the tokens of nodes begin.
const TOKEN_STARTS: [&str; 3] = ["eyJ", "chancery-invite-", "chancery-node-"];

/// The text without join tokens, JWTs, invitations, private keys, credentials in URLs, and the environment
/// variables of containers.
pub fn without_secrets(text: &str) -> String {
    let is_other = |c: char| !c.is_ascii_alphanumeric() && !"-._".contains(c);
    let without_tokens = TOKEN_STARTS.iter().fold(redact::text(text), |text, start| {
        hide(&text, start, |rest| rest.find(is_other))
    });
    let without_variables = hide(&without_tokens, "docker:env:", |rest| rest.find('\n'));
    hide(&without_variables, "PRIVATE KEY-----", |rest| {
        rest.find("PRIVATE KEY-----")
            .map(|at| at + "PRIVATE KEY-----".len())
    })
}

/// Indented JSON, with [`without_secrets`] applied to each string.
pub fn json_without_secrets(mut value: Value) -> String {
    fn clean(value: &mut Value) {
        match value {
            Value::String(text) => *text = without_secrets(text),
            Value::Array(items) => items.iter_mut().for_each(clean),
            Value::Object(fields) => fields.values_mut().for_each(clean),
            _ => {}
        }
    }
    clean(&mut value);
    format!("{value:#}\n")
}

/// Replaces what follows each `start`, up to where `end` says, or else to the end of the text.
fn hide(mut text: &str, start: &str, end: impl Fn(&str) -> Option<usize>) -> String {
    let mut hidden = String::new();
    while let Some((before, rest)) = text.split_once(start) {
        hidden.extend([before, start, "REDACTED"]);
        text = &rest[end(rest).unwrap_or(rest.len())..];
    }
    hidden + text
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn without_secrets_any_form_keeps_only_the_rest(before in ".{0,20}", secret in "[A-Z]{16}") {
            for form in [
                "/spire/agent/join_token/%",
                "https://user:%@b.org/?key=%",
                "eyJhbGci.%.%",
                "chancery-invite-1-%",
                "docker:env:A=b \"%",
                "-----BEGIN EC PRIVATE KEY-----\n%\n-----END EC PRIVATE KEY-----",
            ] {
                let text = without_secrets(&format!("{before} {}\nnext line", form.replace('%', &secret)));
                prop_assert!(!text.contains(&secret) && text.ends_with("\nnext line"), "{text}");
            }
        }
    }
}
