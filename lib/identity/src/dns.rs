//! DNS names that an entry may add to a certificate.
//!
//! A name is copied unchanged into the subject alternative name. Accepted are ASCII names with
//! labels as in RFC 1123, with underscores as in SPIRE, and with at most one wildcard, which must
//! be the whole first label. Names are not converted to lower case, and A-labels (`xn--`) are not
//! decoded: only their characters and lengths are checked.

use std::collections::BTreeSet;
use std::net::IpAddr;

/// Length of a DNS name at most, in bytes (RFC 1035 §2.3.4, without the root label).
const NAME_BYTES_MAX: usize = 253;
/// Length of a label at most, in bytes (RFC 1035 §2.3.4).
const LABEL_BYTES_MAX: usize = 63;

/// Why a DNS name is refused. The text is SPIRE's, after its `invalid DNS name: `.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DnsNameError {
    /// The name has a character outside ASCII; it must be written with A-labels.
    #[error("name must be ascii")]
    NotAscii,
    /// More than one asterisk.
    #[error("too many wildcards")]
    TooManyWildcards,
    /// The asterisk is not the whole first label.
    #[error("wildcard must be first label")]
    WildcardNotFirst,
    /// The name is empty.
    #[error("empty or only whitespace")]
    Empty,
    /// The name ends with a dot.
    #[error("domain ends with dot")]
    EndsWithDot,
    /// A label is invalid, or the whole name is too long.
    #[error("idna error\nidna: invalid label \"{}\"", .0.escape_default())]
    InvalidLabel(String),
    /// A wildcard in the list covers another name in the list.
    #[error("name \"{0}\" overlaps with an existing wildcard name in the list: wildcard overlap")]
    WildcardOverlap(String),
}

/// The first of `names` that is an IP address, and that `stored` lacks. [`validate`] accepts such a name, as SPIRE does,
/// but TLS clients do not match it.
pub fn new_address<'a>(names: &'a [String], stored: &[String]) -> Option<&'a str> {
    let is_new_address = |name: &&String| name.parse::<IpAddr>().is_ok() && !stored.contains(name);
    names.iter().find(is_new_address).map(String::as_str)
}

/// Checks one name.
///
/// # Errors
/// Every variant of [`DnsNameError`] except the overlap.
pub fn validate(name: &str) -> Result<(), DnsNameError> {
    if !name.is_ascii() {
        return Err(DnsNameError::NotAscii);
    }
    let plain = match name.bytes().filter(|byte| *byte == b'*').count() {
        0 => name,
        1 => name
            .strip_prefix("*.")
            .ok_or(DnsNameError::WildcardNotFirst)?,
        _ => return Err(DnsNameError::TooManyWildcards),
    };
    if plain.trim().is_empty() {
        return Err(DnsNameError::Empty);
    }
    if plain.ends_with('.') {
        return Err(DnsNameError::EndsWithDot);
    }
    if name.len() > NAME_BYTES_MAX {
        return Err(DnsNameError::InvalidLabel(name.to_owned()));
    }
    match plain.split('.').find(|label| !is_label(label)) {
        // For an empty label, SPIRE shows the whole name.
        Some("") => Err(DnsNameError::InvalidLabel(plain.to_owned())),
        Some(label) => Err(DnsNameError::InvalidLabel(label.to_owned())),
        None => Ok(()),
    }
}

/// Refuses a list in which a wildcard covers one of the other names, as SPIRE does
/// for certificates minted from a CSR.
///
/// # Errors
/// [`DnsNameError::WildcardOverlap`] with the covered name.
pub fn check_wildcard_overlap(names: &[String]) -> Result<(), DnsNameError> {
    let all: BTreeSet<&str> = names.iter().map(String::as_str).collect();
    for name in &all {
        if let Some((first, rest)) = name.split_once('.')
            && first != "*"
            && all.contains(format!("*.{rest}").as_str())
        {
            return Err(DnsNameError::WildcardOverlap((*name).to_owned()));
        }
    }
    Ok(())
}

fn is_label(label: &str) -> bool {
    let bytes = label.as_bytes();
    let allowed = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    // RFC 5891 §4.2.3.1: hyphens as the third and fourth characters are reserved for A-labels.
    let reserved = bytes.len() > 4 && &bytes[2..4] == b"--" && !label.starts_with("xn--");
    !bytes.is_empty()
        && bytes.len() <= LABEL_BYTES_MAX
        && bytes.iter().all(allowed)
        && !label.starts_with('-')
        && !label.ends_with('-')
        && !reserved
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validate_valid_name_is_accepted() {
        for name in [
            "com",
            "example.com",
            "*.example.com",
            "a-hello.com",
            "xn--ls8h.org",
            "_sip.example.com",
            "A.Example.com",
            "1.2.3.4",
        ] {
            assert_eq!(validate(name), Ok(()), "{name}");
        }
    }

    #[test]
    fn validate_violated_rule_has_its_error() {
        let label = |text: &str| DnsNameError::InvalidLabel(text.to_owned());
        let long_label = "a".repeat(64);
        let long_name = ["a".repeat(63).as_str(); 4].join(".");
        for (name, error) in [
            ("", DnsNameError::Empty),
            (" ", DnsNameError::Empty),
            ("*.", DnsNameError::Empty),
            (".", DnsNameError::EndsWithDot),
            ("example.com.", DnsNameError::EndsWithDot),
            ("*.foo.*.bar", DnsNameError::TooManyWildcards),
            ("foo.*.bar", DnsNameError::WildcardNotFirst),
            ("*", DnsNameError::WildcardNotFirst),
            ("*foo.bar", DnsNameError::WildcardNotFirst),
            ("exämple.com", DnsNameError::NotAscii),
            ("-hello.com", label("-hello")),
            ("hello-.com", label("hello-")),
            ("ab--c.com", label("ab--c")),
            ("a..b", label("a..b")),
            ("a b.com", label("a b")),
            ("a/b", label("a/b")),
            (long_label.as_str(), label(&long_label)),
            (long_name.as_str(), label(&long_name)),
        ] {
            assert_eq!(validate(name), Err(error), "{name}");
        }
    }

    #[test]
    fn check_wildcard_overlap_covered_name_is_refused() {
        let list = |names: &[&str]| names.iter().map(|n| (*n).to_owned()).collect::<Vec<_>>();
        assert_eq!(
            check_wildcard_overlap(&list(&["example.com", "*.example.com"])),
            Ok(())
        );
        assert_eq!(
            check_wildcard_overlap(&list(&["*.example.com", "foo.bar.example.com"])),
            Ok(())
        );
        for names in [
            ["foo.example.com", "*.example.com"],
            ["*.example.com", "foo.example.com"],
        ] {
            assert_eq!(
                check_wildcard_overlap(&list(&names)),
                Err(DnsNameError::WildcardOverlap("foo.example.com".to_owned()))
            );
        }
    }
}
