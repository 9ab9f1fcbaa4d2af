//! The claims, subject fields and IP addresses that an entry adds to its SVIDs, and the rules that allow them.
//!
//! Each value and each rule is one line of text with one canonical form. Flags, files, the API, the stored state and
//! the audit log all use that form.

mod address;
mod claim;
mod subject;
#[cfg(test)]
mod tests;

pub use self::address::{ADDRESSES_MAX, IpRange, parse_addresses};
pub use self::claim::{CLAIMS_BYTES_MAX, Claim, parse_claims};
pub use self::subject::{COMMON_NAME_CHARS_MAX, SubjectField, SubjectKind, parse_subject};

/// Characters of a text that an error shows.
const SHOWN_MAX: usize = 100;

/// Whether a text of a rule matches `text`. `*` alone matches every text, and `PREFIX*` one name with that prefix.
/// The rest of the name has no separator: verifiers such as MinIO read `a,b` as two values.
fn matches(pattern: &str, text: &str) -> bool {
    let is_of_name = |c: char| c.is_ascii_alphanumeric() || "._-/:@".contains(c);
    match pattern.strip_suffix('*') {
        Some("") => true,
        Some(prefix) => text
            .strip_prefix(prefix)
            .is_some_and(|rest| rest.chars().all(is_of_name)),
        None => pattern == text,
    }
}

fn check_pattern(pattern: &str) -> Result<(), String> {
    match pattern.strip_suffix('*').unwrap_or(pattern).contains('*') {
        true => Err("* may only come last, as in payments-*".to_owned()),
        false => Ok(()),
    }
}

/// People must be able to see what they approve.
fn check_visible(text: &str) -> Result<(), String> {
    let is_invisible = |c: char| {
        c.is_control()
            || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
    };
    if text.is_empty() {
        Err("a value is empty".to_owned())
    } else if text.contains(is_invisible) {
        Err("a value has a control character or an invisible one".to_owned())
    } else if text.trim() != text {
        Err("a value begins or ends with a space".to_owned())
    } else {
        Ok(())
    }
}

fn invalid(what: &str, text: &str, why: &str) -> String {
    let shown: String = text.chars().take(SHOWN_MAX).collect();
    format!("the {what} {shown:?} is invalid: {why}")
}
