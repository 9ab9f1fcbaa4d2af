//! Subject names.
//!
//! No SPIFFE verifier reads the subject, but Kafka and others name their users by it. It is written as SPIRE
//! writes it: the attributes that Go's `pkix.Name` knows, in Go's order, as PrintableString if
//! the characters allow it and as UTF8String otherwise.
//!
//! Names may come from administrators' requests. So every part has a limit, and values that are not
//! text are refused.

use std::fmt;

use aws_lc_rs::digest::{SHA256, digest};
use chancery_identity::id::SpiffeId;
use chancery_identity::svid_values::{COMMON_NAME_CHARS_MAX, SubjectField, SubjectKind};
use chancery_identity::x509_svid::Oid;
use x509_parser::prelude::FromDer;
use x509_parser::x509::X509Name;

use super::error::IssueError;

/// Longest value of an attribute, in bytes.
const VALUE_BYTES_MAX: usize = 1024;
/// Most values of a subject.
const VALUES_MAX: usize = 64;
/// Enough for most encoded subjects.
const USUAL_BYTES: usize = 256;
/// The attribute `UID` (RFC 4519 §2.39), as text and encoded. OpenSSL and Java print its name, and no verifier takes
/// it for a host name.
pub(crate) const USER_ID: &str = "0.9.2342.19200300.100.1.1";
const USER_ID_OID: [u8; 10] = [0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 0x01, 0x01];
/// RFC 1274 §9.3.1.
const USER_ID_BYTES_MAX: usize = 256;

const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const OID: u8 = 0x06;
const PRINTABLE_STRING: u8 = 0x13;
const UTF8_STRING: u8 = 0x0c;

/// A subject with the attributes that SPIRE's configuration and requests support. Attributes with
/// several values keep their order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Subject {
    /// `C`
    pub country: Vec<String>,
    /// `O`
    pub organization: Vec<String>,
    /// `OU`
    pub organizational_unit: Vec<String>,
    /// `L`
    pub locality: Vec<String>,
    /// `ST`
    pub state: Vec<String>,
    /// `STREET`
    pub street: Vec<String>,
    /// `POSTALCODE`
    pub postal_code: Vec<String>,
    /// `CN`
    pub common_name: Option<String>,
    /// The attribute serialNumber, not the certificate's serial number.
    pub serial_number: Option<String>,
    /// `UID`. It is never read from a request.
    pub user_id: Option<String>,
    /// Each value is encoded in its own SET, because pkilint refuses a SET that repeats a type.
    pub separates_values: bool,
    /// Attributes from a CredentialComposer plugin. They come last, and replace those above that
    /// have the same type. They are encoded, but neither read nor displayed.
    pub extra_names: Vec<(Oid, String)>,
}

/// Last number of the attribute's object identifier 2.5.4.x (X.520), and its short name.
struct Kind(u8, &'static str);

const COUNTRY: Kind = Kind(6, "C");
const SERIAL_NUMBER: Kind = Kind(5, "SERIALNUMBER");

impl Subject {
    /// SPIRE's default for authorities: `C=US, O=SPIFFE`.
    #[must_use]
    pub fn of_authorities() -> Self {
        Subject {
            country: vec!["US".into()],
            organization: vec!["SPIFFE".into()],
            ..Subject::default()
        }
    }

    /// SPIRE's default for SVIDs: `C=US, O=SPIRE`.
    #[must_use]
    pub fn of_svids() -> Self {
        Subject {
            country: vec!["US".into()],
            organization: vec!["SPIRE".into()],
            ..Subject::default()
        }
    }

    /// The subject of an SVID with the fields of its entry. They replace the default's of the same type.
    #[must_use]
    pub fn of_entry(fields: Vec<SubjectField>) -> Self {
        let mut own = Subject::default();
        for SubjectField { kind, value } in fields {
            match kind {
                SubjectKind::Country => own.country.push(value),
                SubjectKind::State => own.state.push(value),
                SubjectKind::Locality => own.locality.push(value),
                SubjectKind::Organization => own.organization.push(value),
                SubjectKind::OrganizationalUnit => own.organizational_unit.push(value),
                SubjectKind::CommonName => own.common_name = Some(value),
            }
        }
        let default = Subject::of_svids();
        if own.country.is_empty() {
            own.country = default.country;
        }
        if own.organization.is_empty() {
            own.organization = default.organization;
        }
        own.separates_values = own.organization.len() > 1 || own.organizational_unit.len() > 1;
        own
    }

    /// Adds the SPIFFE ID as `UID`, unless the SVID has a common name or a DNS name that can be one.
    pub fn make_unique(&mut self, id: &SpiffeId, dns_names: &[String]) {
        let fits = |name: &String| name.len() <= COMMON_NAME_CHARS_MAX;
        if self.common_name.is_some() || dns_names.first().is_some_and(fits) {
            return;
        }
        let id = id.as_str();
        self.user_id = Some(match id.len() {
            ..=USER_ID_BYTES_MAX => id.to_owned(),
            _ => format!("sha256:{}", hex::encode(digest(&SHA256, id.as_bytes()))),
        });
    }

    /// Its fields as `TYPE=VALUE`, without those of [`Self::of_svids`].
    #[must_use]
    pub fn chosen_fields(&self) -> Vec<String> {
        let fields = |subject: &Subject| {
            let mut all = Vec::new();
            for (Kind(_, label), values) in subject.attributes() {
                all.extend(values.iter().map(|value| format!("{label}={value}")));
            }
            all
        };
        let default = fields(&Subject::of_svids());
        let mut chosen = fields(self);
        chosen.retain(|field| !default.contains(field));
        chosen
    }

    /// Reads the supported attributes of an encoded name and ignores others and empty values. The
    /// last common name and serial number count, as in Go.
    ///
    /// # Errors
    /// [`IssueError::Subject`] if the bytes are not a Name, a value is not text or too long, or
    /// there are too many values.
    pub fn from_name_der(der: &[u8]) -> Result<Self, IssueError> {
        let (rest, name) =
            X509Name::from_der(der).map_err(|_| IssueError::Subject("malformed name"))?;
        if !rest.is_empty() {
            return Err(IssueError::Subject("trailing data after the name"));
        }
        let mut subject = Subject::default();
        for attribute in name.iter_attributes() {
            let [0x55, 0x04, kind] = attribute.attr_type().as_bytes() else {
                continue;
            };
            let list = match kind {
                6 => Some(&mut subject.country),
                10 => Some(&mut subject.organization),
                11 => Some(&mut subject.organizational_unit),
                7 => Some(&mut subject.locality),
                8 => Some(&mut subject.state),
                9 => Some(&mut subject.street),
                17 => Some(&mut subject.postal_code),
                3 | 5 => None,
                _ => continue,
            };
            let value = attribute.as_str();
            let value = value.map_err(|_| IssueError::Subject("value is not text"))?;
            if value.is_empty() {
                continue;
            }
            match list {
                Some(list) => list.push(value.to_owned()),
                None if *kind == 3 => subject.common_name = Some(value.to_owned()),
                None => subject.serial_number = Some(value.to_owned()),
            }
        }
        subject.check()?;
        Ok(subject)
    }

    /// Whether it has no attributes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Subject::default()
    }

    /// All attributes in Go's order.
    fn attributes(&self) -> [(Kind, &[String]); 9] {
        [
            (COUNTRY, &self.country),
            (Kind(8, "ST"), &self.state),
            (Kind(7, "L"), &self.locality),
            (Kind(9, "STREET"), &self.street),
            (Kind(17, "POSTALCODE"), &self.postal_code),
            (Kind(10, "O"), &self.organization),
            (Kind(11, "OU"), &self.organizational_unit),
            (Kind(3, "CN"), self.common_name.as_slice()),
            (SERIAL_NUMBER, self.serial_number.as_slice()),
        ]
    }

    fn check(&self) -> Result<(), IssueError> {
        let mut count = self.extra_names.len();
        let has_wrong_length = |value: &str| value.is_empty() || value.len() > VALUE_BYTES_MAX;
        if self.extra_names.iter().any(|(_, v)| has_wrong_length(v)) {
            return Err(IssueError::Subject("value is empty or too long"));
        }
        for (kind, values) in self.attributes() {
            count += values.len();
            for value in values {
                if has_wrong_length(value) {
                    return Err(IssueError::Subject("value is empty or too long"));
                }
                // X.520 §6.3.1 and §6.2.9 allow only PrintableString here.
                if [COUNTRY.0, SERIAL_NUMBER.0].contains(&kind.0) && !is_printable(value) {
                    return Err(IssueError::Subject(
                        "country or serial number is not printable",
                    ));
                }
            }
        }
        if count > VALUES_MAX {
            return Err(IssueError::Subject("too many values"));
        }
        Ok(())
    }

    /// The name as DER. By default, all values of one attribute are in one SET, as in Go.
    ///
    /// # Errors
    /// [`IssueError::Subject`] for values that do not fit their type.
    pub fn to_name_der(&self) -> Result<Vec<u8>, IssueError> {
        self.check()?;
        let mut der = Vec::with_capacity(USUAL_BYTES);
        write_value(&mut der, SEQUENCE, |der| self.write_sets(der));
        Ok(der)
    }

    fn write_sets(&self, der: &mut Vec<u8>) {
        let is_replaced = |oid: &[u8]| self.extra_names.iter().any(|(id, _)| id.as_bytes() == oid);
        for (Kind(kind, _), values) in self.attributes() {
            let oid = [0x55, 0x04, kind];
            if !values.is_empty() && !is_replaced(&oid) {
                let size = if self.separates_values {
                    1
                } else {
                    values.len()
                };
                for set in values.chunks(size) {
                    write_set(der, &oid, set);
                }
            }
        }
        if self.user_id.is_some() && !is_replaced(&USER_ID_OID) {
            write_set(der, &USER_ID_OID, self.user_id.as_slice());
        }
        for (id, value) in &self.extra_names {
            write_set(der, id.as_bytes(), std::slice::from_ref(value));
        }
    }
}

/// Like Go (RFC 2253): the last attribute first, `SERIALNUMBER=1,O=SPIFFE,C=US`.
impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        let attributes = self.attributes().map(|(kind, values)| (kind.1, values));
        let user_id = ("UID", self.user_id.as_slice());
        for (label, values) in attributes.into_iter().chain([user_id]).rev() {
            for value in values {
                write!(f, "{separator}{label}=")?;
                let last = value.chars().count().saturating_sub(1);
                for (at, c) in value.chars().enumerate() {
                    let special = matches!(c, ',' | '+' | '"' | '\\' | '<' | '>' | ';')
                        || (c == ' ' && (at == 0 || at == last))
                        || (c == '#' && at == 0);
                    write!(f, "{}{c}", if special { "\\" } else { "" })?;
                }
                separator = "+";
            }
            if !values.is_empty() {
                separator = ",";
            }
        }
        Ok(())
    }
}

/// Appends a RelativeDistinguishedName with values of one type.
fn write_set(der: &mut Vec<u8>, oid: &[u8], values: &[String]) {
    let tag_of = |value: &str| match is_printable(value) {
        true => PRINTABLE_STRING,
        false => UTF8_STRING,
    };
    // X.690 §11.6: the components of a SET OF in ascending order. Their encodings differ first in
    // the length, then in the tag of the value.
    let mut sorted = Vec::from_iter(values.iter().map(|v| (v.len(), tag_of(v), v.as_bytes())));
    sorted.sort_unstable();
    write_value(der, SET, |der| {
        for (_, tag, value) in sorted {
            write_value(der, SEQUENCE, |der| {
                write_value(der, OID, |der| der.extend_from_slice(oid));
                write_value(der, tag, |der| der.extend_from_slice(value));
            });
        }
    });
}

/// X.680 §41.4.
fn is_printable(text: &str) -> bool {
    text.bytes()
        .all(|b| b.is_ascii_alphanumeric() || b" '()+,-./:=?".contains(&b))
}

/// Appends one DER value, with the contents that `write` appends.
fn write_value(der: &mut Vec<u8>, tag: u8, write: impl FnOnce(&mut Vec<u8>)) {
    der.extend([tag, 0]);
    let start = der.len();
    write(der);
    let length = der.len() - start;
    if length < 0x80 {
        der[start - 1] = length as u8;
    } else {
        let octets = length.to_be_bytes();
        let octets = &octets[length.leading_zeros() as usize / 8..];
        der[start - 1] = 0x80 | octets.len() as u8;
        der.splice(start..start, octets.iter().copied());
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn tlv(tag: u8, contents: &[u8]) -> Vec<u8> {
        let mut der = Vec::new();
        write_value(&mut der, tag, |der| der.extend_from_slice(contents));
        der
    }

    #[test]
    fn write_value_uses_the_shortest_length() {
        for (length, header) in [
            (0, "0600"),
            (0x7f, "067f"),
            (0x80, "068180"),
            (0xff, "0681ff"),
            (0x100, "06820100"),
            (0x1_0000, "0683010000"),
        ] {
            let contents = vec![7; length];
            let expected = [hex::decode(header).unwrap(), contents.clone()].concat();
            assert!(tlv(OID, &contents) == expected, "{length}");
        }
    }

    #[test]
    fn write_set_orders_values_by_their_encoding() {
        let mut values = Vec::from(["b", "aa", "a", "ü", "z_", "zz"].map(String::from));
        values.extend([300, 120, 121, 128, 256].map(|length| "a".repeat(length)));
        let oid = [0x55, 4, 10];
        let mut encoded = Vec::from_iter(values.iter().map(|value| {
            let tag = match is_printable(value) {
                true => PRINTABLE_STRING,
                false => UTF8_STRING,
            };
            let parts = [tlv(OID, &oid), tlv(tag, value.as_bytes())];
            tlv(SEQUENCE, &parts.concat())
        }));
        encoded.sort();
        let mut der = Vec::new();
        write_set(&mut der, &oid, &values);
        assert_eq!(der, tlv(SET, &encoded.concat()));
    }

    fn full() -> Subject {
        let list = |values: &[&str]| values.iter().map(|v| (*v).to_owned()).collect();
        Subject {
            country: list(&["US", "DE"]),
            organization: list(&["Zulu", "Alfa"]),
            organizational_unit: list(&["überall"]),
            locality: list(&["L"]),
            state: list(&["S"]),
            street: list(&["1, Main St"]),
            postal_code: list(&["12345"]),
            common_name: Some("name".into()),
            serial_number: Some("7".into()),
            user_id: None,
            separates_values: false,
            extra_names: Vec::new(),
        }
    }

    #[test]
    fn from_name_der_reads_to_name_der() {
        for subject in [
            Subject::default(),
            Subject::of_svids(),
            Subject::of_authorities(),
            Subject {
                common_name: Some("x".repeat(300)),
                ..Subject::default()
            },
        ] {
            let der = subject.to_name_der().unwrap();
            assert_eq!(Subject::from_name_der(&der).unwrap(), subject);
        }
        // The values of one attribute are a set.
        let mut sorted = full();
        sorted.country.sort();
        sorted.organization.sort();
        let der = full().to_name_der().unwrap();
        assert_eq!(Subject::from_name_der(&der).unwrap(), sorted);
    }

    #[test]
    fn make_unique_names_the_id_unless_there_is_a_common_name() {
        let unique = |fields: &[&str], path: &str, dns_name: Option<String>| {
            let fields = fields.iter().map(|text| SubjectField::parse(text).unwrap());
            let mut subject = Subject::of_entry(fields.collect());
            let id = SpiffeId::parse(&format!("spiffe://a.org/{path}")).unwrap();
            subject.make_unique(&id, dns_name.as_slice());
            subject.to_string()
        };
        let named = "UID=spiffe://a.org/web,O=SPIRE,C=US";
        assert_eq!(unique(&[], "web", None), named);
        assert_eq!(unique(&[], "web", Some("x".repeat(65))), named);
        assert_eq!(unique(&[], "web", Some("x".repeat(64))), "O=SPIRE,C=US");
        assert_eq!(unique(&["CN=a", "O=b"], "web", None), "CN=a,O=b,C=US");
        let long = ["a", "b"].map(|end| unique(&[], &("x".repeat(300) + end), None));
        assert!(long[0].starts_with("UID=sha256:") && long[0] != long[1]);
        assert_eq!(Oid::parse(USER_ID).unwrap().as_bytes(), USER_ID_OID);
    }

    #[test]
    fn to_name_der_matches_go() {
        // pkix.Name{Country: {"US"}, Organization: {"b", "a"}, CommonName: "ü"}
        let subject = Subject {
            country: vec!["US".into()],
            organization: vec!["b".into(), "a".into()],
            common_name: Some("ü".into()),
            ..Subject::default()
        };
        assert_eq!(
            hex::encode(subject.to_name_der().unwrap()),
            concat!(
                "3030",
                "310b3009060355040613025553",
                "31143008060355040a1301613008060355040a130162",
                "310b300906035504030c02c3bc"
            )
        );
    }

    #[test]
    fn display_matches_go() {
        assert_eq!(Subject::of_svids().to_string(), "O=SPIRE,C=US");
        assert_eq!(
            full().to_string(),
            "SERIALNUMBER=7,CN=name,OU=überall,O=Zulu+O=Alfa,POSTALCODE=12345,STREET=1\\, Main St,\
             L=L,ST=S,C=US+C=DE"
        );
        let odd = |name: &str| {
            let subject = Subject {
                common_name: Some(name.into()),
                ..Subject::default()
            };
            subject.to_string()
        };
        assert_eq!(odd(" a b "), "CN=\\ a b\\ ");
        assert_eq!(odd("#a#<b>"), "CN=\\#a#\\<b\\>");
        assert_eq!(Subject::default().to_string(), "");
    }

    #[test]
    fn from_name_der_repeated_attribute_uses_last() {
        let attribute = |oid: &[u8], value: &str| {
            let inner = [tlv(OID, oid), tlv(UTF8_STRING, value.as_bytes())].concat();
            tlv(SET, &tlv(SEQUENCE, &inner))
        };
        let name = tlv(
            SEQUENCE,
            &[
                attribute(&[0x55, 4, 3], "first"),
                attribute(&[0x55, 4, 3], "second"),
                attribute(&[0x55, 4, 10], "a"),
                attribute(&[0x55, 4, 10], ""),
                attribute(&[0x55, 4, 10], "b"),
                // givenName, and an attribute outside of X.520.
                attribute(&[0x55, 4, 42], "x"),
                attribute(&[0x2a, 3], "y"),
            ]
            .concat(),
        );
        let wanted = Subject {
            organization: vec!["a".into(), "b".into()],
            common_name: Some("second".into()),
            ..Subject::default()
        };
        assert_eq!(Subject::from_name_der(&name).unwrap(), wanted);
    }

    #[test]
    fn to_name_der_invalid_value_is_refused() {
        let refused = |change: fn(&mut Subject)| {
            let mut subject = Subject::of_svids();
            change(&mut subject);
            subject.to_name_der().unwrap_err().to_string()
        };
        for text in [
            refused(|s| s.country = vec!["Ü".into()]),
            refused(|s| s.serial_number = Some("1_2".into())),
        ] {
            assert_eq!(
                text,
                "subject is not possible: country or serial number is not printable"
            );
        }
        for text in [
            refused(|s| s.organization = vec![String::new()]),
            refused(|s| s.common_name = Some("x".repeat(VALUE_BYTES_MAX + 1))),
        ] {
            assert_eq!(text, "subject is not possible: value is empty or too long");
        }
        assert_eq!(
            refused(|s| s.street = vec!["x".into(); VALUES_MAX]),
            "subject is not possible: too many values"
        );
        for der in [&b""[..], b"x", &[SEQUENCE, 0, 0]] {
            assert!(Subject::from_name_der(der).is_err());
        }
        // An INTEGER instead of text.
        let inner = [tlv(OID, &[0x55, 4, 3]), tlv(2, &[1])].concat();
        let number = tlv(SEQUENCE, &tlv(SET, &tlv(SEQUENCE, &inner)));
        assert!(Subject::from_name_der(&number).is_err());
    }
}
