//! What a CredentialComposer plugin adds to a certificate.
//!
//! [`with_additions`] writes the additions. The rules then check the result like any other
//! certificate: it may differ from its profile only by the additions, and only as X509-SVID allows.

use crate::certificate::{Tbs, oid, replace_field};
use crate::der::{DerError, Reader, encode, tag};
use crate::id::SpiffeId;

/// Position of the extensions in a TBSCertificate without unique identifiers (RFC 5280 §4.1).
const EXTENSIONS_FIELD: usize = 7;
/// Most arcs of an object identifier.
const ARCS_MAX: usize = 64;

/// An object identifier.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Oid(Vec<u8>);

impl Oid {
    /// Parses the dotted form, such as `2.5.4.45`; `None` if it is invalid (X.690 §8.19).
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let arc = |arc: &str| {
            let is_decimal = arc.bytes().all(|digit| digit.is_ascii_digit());
            is_decimal.then(|| arc.parse::<u128>().ok())?
        };
        let arcs = text.split('.').take(ARCS_MAX + 1).map(arc);
        let arcs: Vec<u128> = arcs.collect::<Option<_>>()?;
        let [first @ 0..=2, second, ref rest @ ..] = arcs[..] else {
            return None;
        };
        if arcs.len() > ARCS_MAX || (first < 2 && second >= 40) {
            return None;
        }
        let mut contents = Vec::new();
        for arc in [&(first * 40).checked_add(second)?].into_iter().chain(rest) {
            let groups = (u128::BITS - arc.leading_zeros()).div_ceil(7).max(1);
            contents.extend((0..groups).rev().map(|group| {
                let [.., low] = (arc >> (7 * group)).to_be_bytes();
                low & 0x7f | if group == 0 { 0 } else { 0x80 }
            }));
        }
        Some(Self(contents))
    }

    /// The content octets of its encoding.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// An extension from a plugin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExtraExtension {
    /// `extnID`.
    pub id: Oid,
    /// Whether a verifier that does not know it must refuse the certificate.
    pub critical: bool,
    /// Contents of `extnValue`.
    pub value: Vec<u8>,
}

impl ExtraExtension {
    /// The extension certificatePolicies, without qualifiers (RFC 5280 §4.2.1.4).
    #[must_use]
    pub fn policies(policies: &[Oid]) -> Self {
        let policy = |id: &Oid| encode(tag::SEQUENCE, &[&encode(tag::OID, &[&id.0])]);
        let policies: Vec<u8> = policies.iter().flat_map(policy).collect();
        Self {
            id: Oid(oid::CERTIFICATE_POLICIES.to_vec()),
            critical: false,
            value: encode(tag::SEQUENCE, &[&policies]),
        }
    }

    fn to_der(&self) -> Vec<u8> {
        let id = encode(tag::OID, &[&self.id.0]);
        let critical: &[u8] = match self.critical {
            true => &[tag::BOOLEAN, 1, 0xff],
            false => &[],
        };
        let value = encode(tag::OCTET_STRING, &[&self.value]);
        encode(tag::SEQUENCE, &[&id, critical, &value])
    }
}

/// The names and extensions that a plugin chose for a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Additions {
    /// The DNS names, instead of those of the profile.
    pub dns_names: Vec<String>,
    /// Each replaces the profile's extension with the same identifier, or is appended.
    pub extensions: Vec<ExtraExtension>,
}

impl Additions {
    /// Whether the plugin wrote this extension.
    pub(super) fn has(&self, id: &[u8]) -> bool {
        self.extensions.iter().any(|extra| extra.id.0 == id)
    }
}

/// The to-be-signed bytes of a certificate for `id`, with the additions. Check the result with
/// [`check_composed_tbs`](super::check_composed_tbs).
///
/// # Errors
/// [`DerError`] if the bytes are not a TBSCertificate with extensions.
pub fn with_additions(
    tbs_der: &[u8],
    id: &SpiffeId,
    additions: &Additions,
) -> Result<Vec<u8>, DerError> {
    let list = with_extensions(extensions_of(tbs_der)?, id, additions)?;
    let field = encode(tag::constructed(3), &[&list]);
    replace_field(tbs_der, EXTENSIONS_FIELD, &field)?.ok_or(DerError::Truncated)
}

/// The CertificationRequestInfo of a request for `id`, whose only attribute requests the earlier
/// extensions, the name and the additions (RFC 2985 §5.4.2).
///
/// # Errors
/// [`DerError`] if the bytes are not a CertificationRequestInfo.
pub fn request_with_additions(
    info_der: &[u8],
    id: &SpiffeId,
    additions: &Additions,
) -> Result<Vec<u8>, DerError> {
    let mut fields = Reader::new(info_der).nested(tag::SEQUENCE)?;
    for _ in ["version", "subject", "key"] {
        fields.any()?;
    }
    let earlier = match crate::csr::extension_request(fields.nested(tag::constructed(0))?)? {
        Some(list) => Reader::new(list).nested(tag::SEQUENCE)?,
        None => Reader::new(&[]),
    };
    let list = with_extensions(earlier, id, additions)?;
    let kind = encode(tag::OID, &[oid::EXTENSION_REQUEST]);
    let attribute = encode(tag::SEQUENCE, &[&kind, &encode(tag::SET, &[&list])]);
    // version, subject, key, attributes: RFC 2986 §4.1
    let attributes = encode(tag::constructed(0), &[&attribute]);
    replace_field(info_der, 3, &attributes)?.ok_or(DerError::Truncated)
}

fn extensions_of(tbs_der: &[u8]) -> Result<Reader<'_>, DerError> {
    Tbs::parse(tbs_der)?;
    let mut fields = Reader::new(tbs_der).nested(tag::SEQUENCE)?;
    for _ in 0..EXTENSIONS_FIELD {
        fields.any()?;
    }
    fields.nested(tag::constructed(3))?.nested(tag::SEQUENCE)
}

/// `Extensions` with those of `list` that are not replaced, the names, and the plugin's. Plugins have no attribute for
/// IP addresses, so those stay.
fn with_extensions(
    mut list: Reader<'_>,
    id: &SpiffeId,
    additions: &Additions,
) -> Result<Vec<u8>, DerError> {
    let (mut written, mut addresses) = (Vec::new(), Vec::new());
    while !list.is_empty() {
        let extension = list.value(tag::SEQUENCE)?;
        let mut fields = Reader::new(extension.contents);
        let id = fields.contents(tag::OID)?;
        if id == oid::SUBJECT_ALT_NAME {
            addresses = ip_addresses(fields)?;
        } else if !additions.has(id) {
            written.extend_from_slice(extension.raw);
        }
    }
    if !additions.has(oid::SUBJECT_ALT_NAME) {
        written.extend(names(id, &additions.dns_names, &addresses).to_der());
    }
    written.extend(additions.extensions.iter().flat_map(ExtraExtension::to_der));
    Ok(encode(tag::SEQUENCE, &[&written]))
}

/// The encoded IP addresses of a subject alternative name, from the fields after its identifier.
fn ip_addresses(mut fields: Reader<'_>) -> Result<Vec<u8>, DerError> {
    fields.boolean_default_false()?;
    let mut names = fields.nested(tag::OCTET_STRING)?.nested(tag::SEQUENCE)?;
    let mut addresses = Vec::new();
    while !names.is_empty() {
        let name = names.any()?;
        if name.tag == tag::primitive(7) {
            addresses.extend_from_slice(name.raw);
        }
    }
    Ok(addresses)
}

fn names(id: &SpiffeId, dns_names: &[String], addresses: &[u8]) -> ExtraExtension {
    let dns = |name: &String| encode(tag::primitive(2), &[name.as_bytes()]);
    let dns: Vec<u8> = dns_names.iter().flat_map(dns).collect();
    let uri = encode(tag::primitive(6), &[id.as_str().as_bytes()]);
    ExtraExtension {
        id: Oid(oid::SUBJECT_ALT_NAME.to_vec()),
        critical: false,
        value: encode(tag::SEQUENCE, &[&dns, addresses, &uri]),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn oid_parse_invalid_text_is_none() {
        let long = vec!["1"; ARCS_MAX + 1].join(".");
        for text in ["", "1", "1.", "3.1", "1.40", "1.+2", "1..2", "1.2.x", &long] {
            assert_eq!(Oid::parse(text), None, "{text:?}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn oid_parse_equals_other_library(
            first in 0u64..=2,
            second in 0u64..40,
            rest in proptest::collection::vec((any::<u64>(), 0u32..64), 0..8),
        ) {
            let rest = rest.into_iter().map(|(arc, shift)| arc >> shift);
            let arcs: Vec<u64> = [first, second].into_iter().chain(rest).collect();
            let text: Vec<String> = arcs.iter().map(u64::to_string).collect();
            let ours = Oid::parse(&text.join(".")).expect("valid");
            let theirs = x509_parser::der_parser::Oid::from(&arcs).expect("valid");
            prop_assert_eq!(ours.as_bytes(), theirs.as_bytes());
        }
    }
}
