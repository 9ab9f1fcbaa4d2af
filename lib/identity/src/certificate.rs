//! Parses certificates without checking what they contain.
//!
//! This is the only parser, and it borrows from its input. [`Certificate::parse`] accepts X.509
//! version 3 in strict form (RFC 5280 §4.1), as in SVIDs and their CAs, [`Certificate::parse_root`]
//! also version 1, and [`Certificate::parse_any`] everything that CAs issue. `x509_svid` and `pki`
//! check the contents; the caller, who knows the issuer, checks the signature.

use crate::der::{DerError, Reader, Value, encode, tag};

/// Extensions of a certificate at most; SVIDs have six.
const EXTENSIONS_MAX: usize = 64;
/// Names in a subject alternative name, or purposes in an extended key usage, at most.
const LIST_MAX: usize = 1024;

pub(crate) mod oid {
    //! Contents of object identifiers from RFC 5280 §4.2 and RFC 2985 §5.4.2.
    pub(crate) const SUBJECT_KEY_ID: &[u8] = &[0x55, 0x1d, 0x0e];
    pub(crate) const KEY_USAGE: &[u8] = &[0x55, 0x1d, 0x0f];
    pub(crate) const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 0x11];
    pub(crate) const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 0x13];
    pub(crate) const AUTHORITY_KEY_ID: &[u8] = &[0x55, 0x1d, 0x23];
    pub(crate) const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 0x1e];
    pub(crate) const CRL_DISTRIBUTION_POINTS: &[u8] = &[0x55, 0x1d, 0x1f];
    pub(crate) const CERTIFICATE_POLICIES: &[u8] = &[0x55, 0x1d, 0x20];
    pub(crate) const POLICY_MAPPINGS: &[u8] = &[0x55, 0x1d, 0x21];
    pub(crate) const POLICY_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 0x24];
    pub(crate) const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 0x25];
    pub(crate) const ANY_PURPOSE: &[u8] = &[0x55, 0x1d, 0x25, 0];
    pub(crate) const INHIBIT_ANY_POLICY: &[u8] = &[0x55, 0x1d, 0x36];
    pub(crate) const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
    pub(crate) const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];
    pub(crate) const EXTENSION_REQUEST: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 14];
}

/// `Certificate`.
#[derive(Debug, Clone)]
pub(crate) struct Certificate<'a> {
    pub(crate) tbs: Tbs<'a>,
    /// The outer algorithm identifier, including its header.
    pub(crate) signature_algorithm: &'a [u8],
    pub(crate) signature: &'a [u8],
}

/// `TBSCertificate`. Names, key and algorithm include their headers.
#[derive(Debug, Clone)]
pub(crate) struct Tbs<'a> {
    pub(crate) raw: &'a [u8],
    /// From 1 to 3.
    pub(crate) version: u8,
    /// It has a unique identifier for issuer or subject, which RFC 5280 §4.1.2.8 forbids.
    has_unique_ids: bool,
    /// Content octets of the INTEGER, including the sign octet.
    pub(crate) serial: &'a [u8],
    pub(crate) signature_algorithm: &'a [u8],
    pub(crate) issuer: &'a [u8],
    pub(crate) not_before: Time,
    pub(crate) not_after: Time,
    pub(crate) subject: &'a [u8],
    pub(crate) spki: &'a [u8],
    pub(crate) extensions: Extensions<'a>,
}

/// A time, and its encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Time {
    /// Unix seconds.
    pub(crate) at: i64,
    /// Encoded as GeneralizedTime, which RFC 5280 §4.1.2.5 only allows from 2050 on.
    pub(crate) generalized: bool,
}

/// A known extension and whether it is critical.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Known<T> {
    pub(crate) critical: bool,
    pub(crate) value: T,
}

/// The extensions that SPIFFE uses, each at most once, and the others.
#[derive(Debug, Clone, Default)]
pub(crate) struct Extensions<'a> {
    pub(crate) subject_key_id: Option<Known<&'a [u8]>>,
    pub(crate) authority_key_id: Option<Known<Option<&'a [u8]>>>,
    pub(crate) basic_constraints: Option<Known<BasicConstraints>>,
    pub(crate) key_usage: Option<Known<KeyUsage>>,
    pub(crate) extended_key_usage: Option<Known<Vec<&'a [u8]>>>,
    pub(crate) subject_alt_name: Option<Known<Vec<GeneralName<'a>>>>,
    pub(crate) raw_subject_alt_name: Option<&'a [u8]>,
    /// All other extensions.
    pub(crate) others: Vec<Extension<'a>>,
}

/// An extension that is not parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Extension<'a> {
    pub(crate) id: &'a [u8],
    pub(crate) critical: bool,
    pub(crate) value: &'a [u8],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BasicConstraints {
    pub(crate) ca: bool,
    pub(crate) path_len: Option<u32>,
}

/// Named bits of RFC 5280 §4.2.1.3; bit 0 is digitalSignature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyUsage(pub(crate) u16);

impl KeyUsage {
    pub(crate) const DIGITAL_SIGNATURE: u16 = 1 << 0;
    pub(crate) const KEY_ENCIPHERMENT: u16 = 1 << 2;
    pub(crate) const KEY_AGREEMENT: u16 = 1 << 4;
    pub(crate) const KEY_CERT_SIGN: u16 = 1 << 5;
    pub(crate) const CRL_SIGN: u16 = 1 << 6;

    pub(crate) fn has(self, bit: u16) -> bool {
        self.0 & bit != 0
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GeneralName<'a> {
    Uri(&'a str),
    Dns(&'a str),
    Other { tag: u8, contents: &'a [u8] },
}

impl<'a> Certificate<'a> {
    /// Parses exactly one certificate in the strict form.
    pub(crate) fn parse(der: &'a [u8]) -> Result<Self, DerError> {
        let certificate = Self::parse_root(der)?;
        certificate.tbs.require_version_3()?;
        Ok(certificate)
    }

    /// Parses exactly one certificate in the strict form, or one of version 1, as old roots are.
    pub(crate) fn parse_root(der: &'a [u8]) -> Result<Self, DerError> {
        let certificate = Self::parse_any(der)?;
        check_algorithm(certificate.signature_algorithm)?;
        certificate.tbs.check_form()?;
        Ok(certificate)
    }

    /// Parses exactly one certificate of any version. Its names, algorithms and key may be
    /// malformed.
    pub(crate) fn parse_any(der: &'a [u8]) -> Result<Self, DerError> {
        let mut outer = Reader::new(der);
        let mut fields = outer.nested(tag::SEQUENCE)?;
        outer.finish()?;
        let tbs = Tbs::parse_any(fields.value(tag::SEQUENCE)?)?;
        let signature_algorithm = fields.value(tag::SEQUENCE)?.raw;
        let signature = fields.octet_aligned_bits()?;
        fields.finish()?;
        Ok(Certificate {
            tbs,
            signature_algorithm,
            signature,
        })
    }
}

impl<'a> Tbs<'a> {
    /// Parses to-be-signed bytes in the strict form.
    pub(crate) fn parse(der: &'a [u8]) -> Result<Self, DerError> {
        let mut outer = Reader::new(der);
        let value = outer.value(tag::SEQUENCE)?;
        outer.finish()?;
        let tbs = Self::parse_any(value)?;
        tbs.require_version_3()?;
        tbs.check_form()?;
        Ok(tbs)
    }

    fn parse_any(value: Value<'a>) -> Result<Self, DerError> {
        let mut fields = Reader::new(value.contents);
        let version = read_version(&mut fields)?;
        let serial = fields.integer()?;
        let signature_algorithm = fields.value(tag::SEQUENCE)?.raw;
        let issuer = fields.value(tag::SEQUENCE)?.raw;
        let mut validity = fields.nested(tag::SEQUENCE)?;
        let not_before = read_time(&mut validity)?;
        let not_after = read_time(&mut validity)?;
        validity.finish()?;
        let subject = fields.value(tag::SEQUENCE)?.raw;
        let spki = fields.value(tag::SEQUENCE)?.raw;
        let mut has_unique_ids = false;
        if version > 1 {
            for id in [tag::primitive(1), tag::primitive(2)] {
                has_unique_ids |= fields.optional(id)?.is_some();
            }
        }
        let mut extensions = Extensions::default();
        if version == 3
            && let Some(list) = fields.optional(tag::constructed(3))?
        {
            extensions = Extensions::parse(list)?;
        }
        fields.finish()?;
        Ok(Tbs {
            raw: value.raw,
            version,
            has_unique_ids,
            serial,
            signature_algorithm,
            issuer,
            not_before,
            not_after,
            subject,
            spki,
            extensions,
        })
    }

    fn require_version_3(&self) -> Result<(), DerError> {
        if self.version == 3 {
            Ok(())
        } else {
            Err(DerError::Version)
        }
    }

    /// Checks the structure of all fields. Version 2 only adds unique identifiers, which webpki
    /// refuses too.
    fn check_form(&self) -> Result<(), DerError> {
        if self.version == 2 || self.has_unique_ids {
            return Err(DerError::Version);
        }
        check_algorithm(self.signature_algorithm)?;
        read_name(&mut Reader::new(self.issuer))?;
        read_name(&mut Reader::new(self.subject))?;
        check_spki(self.spki)
    }
}

fn read_version(fields: &mut Reader<'_>) -> Result<u8, DerError> {
    let Some(contents) = fields.optional(tag::constructed(0))? else {
        return Ok(1);
    };
    let mut version = Reader::new(contents);
    let number = version.integer()?;
    version.finish()?;
    match number {
        [number @ 0..=2] => Ok(number + 1),
        _ => Err(DerError::Version),
    }
}

impl<'a> Extensions<'a> {
    /// Parses `Extensions`, from a certificate or a certificate signing request.
    pub(crate) fn parse(der: &'a [u8]) -> Result<Self, DerError> {
        let mut outer = Reader::new(der);
        let mut list = outer.nested(tag::SEQUENCE)?;
        outer.finish()?;
        let mut out = Extensions::default();
        let mut seen: Vec<&[u8]> = Vec::new();
        while !list.is_empty() {
            let mut extension = list.nested(tag::SEQUENCE)?;
            let id = extension.contents(tag::OID)?;
            let critical = extension.boolean_default_false()?;
            let value = extension.contents(tag::OCTET_STRING)?;
            extension.finish()?;
            if seen.contains(&id) {
                return Err(DerError::DuplicateExtension);
            }
            seen.push(id);
            if seen.len() > EXTENSIONS_MAX {
                return Err(DerError::ListLength);
            }
            out.insert(Extension {
                id,
                critical,
                value,
            })?;
        }
        Ok(out)
    }

    fn insert(&mut self, extension: Extension<'a>) -> Result<(), DerError> {
        let critical = extension.critical;
        let mut value = Reader::new(extension.value);
        match extension.id {
            oid::SUBJECT_KEY_ID => {
                self.subject_key_id = known(critical, value.contents(tag::OCTET_STRING)?);
            }
            oid::AUTHORITY_KEY_ID => {
                let mut fields = value.nested(tag::SEQUENCE)?;
                // authorityCertIssuer and its serial may follow; SPIFFE does not use them.
                self.authority_key_id = known(critical, fields.optional(tag::primitive(0))?);
            }
            oid::BASIC_CONSTRAINTS => {
                self.basic_constraints = known(critical, read_basic_constraints(&mut value)?);
            }
            oid::KEY_USAGE => self.key_usage = known(critical, read_key_usage(&mut value)?),
            oid::EXTENDED_KEY_USAGE => {
                let purposes = read_list(&mut value, |list| list.contents(tag::OID))?;
                if purposes.is_empty() {
                    return Err(DerError::ListLength);
                }
                self.extended_key_usage = known(critical, purposes);
            }
            oid::SUBJECT_ALT_NAME => {
                let names = read_list(&mut value, read_general_name)?;
                self.subject_alt_name = known(critical, names);
                self.raw_subject_alt_name = Some(extension.value);
            }
            _ => {
                self.others.push(extension);
                return Ok(());
            }
        }
        value.finish()
    }
}

#[allow(clippy::unnecessary_wraps)] // the fields it fills are options
fn known<T>(critical: bool, value: T) -> Option<Known<T>> {
    Some(Known { critical, value })
}

fn read_list<'a, T>(
    value: &mut Reader<'a>,
    read: impl Fn(&mut Reader<'a>) -> Result<T, DerError>,
) -> Result<Vec<T>, DerError> {
    let mut list = value.nested(tag::SEQUENCE)?;
    let mut out = Vec::new();
    while !list.is_empty() {
        if out.len() == LIST_MAX {
            return Err(DerError::ListLength);
        }
        out.push(read(&mut list)?);
    }
    Ok(out)
}

fn read_general_name<'a>(list: &mut Reader<'a>) -> Result<GeneralName<'a>, DerError> {
    const URI: u8 = tag::primitive(6);
    const DNS: u8 = tag::primitive(2);
    let value = list.any()?;
    Ok(match value.tag {
        URI => GeneralName::Uri(ia5(value.contents)?),
        DNS => GeneralName::Dns(ia5(value.contents)?),
        tag => GeneralName::Other {
            tag,
            contents: value.contents,
        },
    })
}

fn ia5(contents: &[u8]) -> Result<&str, DerError> {
    match std::str::from_utf8(contents) {
        Ok(text) if text.is_ascii() => Ok(text),
        _ => Err(DerError::String),
    }
}

pub(crate) fn read_basic_constraints(value: &mut Reader<'_>) -> Result<BasicConstraints, DerError> {
    let mut fields = value.nested(tag::SEQUENCE)?;
    let ca = fields.boolean_default_false()?;
    let path_len = if fields.is_empty() {
        None
    } else {
        let octets = fields.unsigned()?;
        if octets.len() > 4 {
            return Err(DerError::Integer);
        }
        Some(
            octets
                .iter()
                .fold(0u32, |sum, octet| sum << 8 | u32::from(*octet)),
        )
    };
    fields.finish()?;
    Ok(BasicConstraints { ca, path_len })
}

pub(crate) fn read_key_usage(value: &mut Reader<'_>) -> Result<KeyUsage, DerError> {
    let (unused, octets) = value
        .contents(tag::BIT_STRING)?
        .split_first()
        .ok_or(DerError::BitString)?;
    if *unused > 7 || octets.is_empty() || octets.len() > 2 {
        return Err(DerError::BitString);
    }
    let last = octets[octets.len() - 1];
    if last & !(0xff << unused) != 0 {
        return Err(DerError::BitString);
    }
    let bits = octets.iter().enumerate().fold(0u16, |bits, (at, octet)| {
        bits | u16::from(octet.reverse_bits()) << (8 * at)
    });
    Ok(KeyUsage(bits))
}

/// Checks the structure of an `AlgorithmIdentifier`.
fn check_algorithm(der: &[u8]) -> Result<(), DerError> {
    let mut parts = Reader::new(der).nested(tag::SEQUENCE)?;
    parts.contents(tag::OID)?;
    if !parts.is_empty() {
        parts.any()?;
    }
    parts.finish()
}

/// Checks the structure of a `SubjectPublicKeyInfo`. The module `key` parses it.
fn check_spki(der: &[u8]) -> Result<(), DerError> {
    let mut parts = Reader::new(der).nested(tag::SEQUENCE)?;
    check_algorithm(parts.value(tag::SEQUENCE)?.raw)?;
    parts.octet_aligned_bits()?;
    parts.finish()
}

/// `Name` (RFC 5280 §4.1.2.4), including its header. Only the structure is checked, not the values.
pub(crate) fn read_name<'a>(fields: &mut Reader<'a>) -> Result<&'a [u8], DerError> {
    let value = fields.value(tag::SEQUENCE)?;
    let mut names = Reader::new(value.contents);
    while !names.is_empty() {
        let mut attributes = names.nested(tag::SET)?;
        if attributes.is_empty() {
            return Err(DerError::ListLength);
        }
        while !attributes.is_empty() {
            let mut attribute = attributes.nested(tag::SEQUENCE)?;
            attribute.contents(tag::OID)?;
            attribute.any()?;
            attribute.finish()?;
        }
    }
    Ok(value.raw)
}

/// First and last second of a certificate's validity, in Unix time. Other contents are not checked:
/// roots may violate the rules for SVIDs.
///
/// # Errors
/// [`DerError`] if the bytes are not a certificate up to its validity.
pub fn read_validity(der: &[u8]) -> Result<(i64, i64), DerError> {
    let mut certificate = Reader::new(der).nested(tag::SEQUENCE)?;
    let mut tbs = certificate.nested(tag::SEQUENCE)?;
    tbs.optional(tag::constructed(0))?;
    tbs.value(tag::INTEGER)?;
    tbs.value(tag::SEQUENCE)?;
    tbs.value(tag::SEQUENCE)?;
    let mut validity = tbs.nested(tag::SEQUENCE)?;
    let not_before = read_time(&mut validity)?.at;
    let not_after = read_time(&mut validity)?.at;
    Ok((not_before, not_after))
}

pub(crate) fn read_time(validity: &mut Reader<'_>) -> Result<Time, DerError> {
    let value = validity.any()?;
    let text = value.contents;
    let (year, rest, generalized) = match value.tag {
        tag::UTC_TIME if text.len() == 13 => {
            let short = digits(&text[..2])?;
            // RFC 5280 §4.1.2.5.1: 50 to 99 stand for 1950 to 1999.
            let year = if short >= 50 {
                1900 + short
            } else {
                2000 + short
            };
            (year, &text[2..], false)
        }
        tag::GENERALIZED_TIME if text.len() == 15 => (digits(&text[..4])?, &text[4..], true),
        _ => return Err(DerError::Time),
    };
    if rest[10] != b'Z' {
        return Err(DerError::Time);
    }
    let field = |at: usize| digits(&rest[at..at + 2]);
    let (month, day) = (field(0)?, field(2)?);
    let (hour, minute, second) = (field(4)?, field(6)?, field(8)?);
    let valid = (1..=12).contains(&month)
        && (1..=days_in_month(year, month)).contains(&day)
        && hour < 24
        && minute < 60
        && second < 60;
    if !valid {
        return Err(DerError::Time);
    }
    let at = days_from_epoch(year, month, day) * 86_400 + hour * 3_600 + minute * 60 + second;
    Ok(Time { at, generalized })
}

fn digits(text: &[u8]) -> Result<i64, DerError> {
    text.iter().try_fold(0i64, |sum, digit| {
        if digit.is_ascii_digit() {
            Ok(sum * 10 + i64::from(digit - b'0'))
        } else {
            Err(DerError::Time)
        }
    })
}

fn is_leap(year: i64) -> bool {
    year % 4 == 0 && (year % 100 != 0 || year % 400 == 0)
}

fn days_in_month(year: i64, month: i64) -> i64 {
    match month {
        2 => 28 + i64::from(is_leap(year)),
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

/// Days from 1970-01-01 in the proleptic Gregorian calendar.
fn days_from_epoch(year: i64, month: i64, day: i64) -> i64 {
    // Leap days before 1 January of `year`, counted from year 1.
    let leaps = |year: i64| {
        let past = year - 1;
        past.div_euclid(4) - past.div_euclid(100) + past.div_euclid(400)
    };
    let months: i64 = (1..month).map(|month| days_in_month(year, month)).sum();
    (year - 1970) * 365 + leaps(year) - leaps(1970) + months + day - 1
}

/// Tag and contents of a time in the only form that RFC 5280 §4.1.2.5 allows; `None` outside the
/// years 1950 to 9999.
pub(crate) fn time_contents(at: i64) -> Option<(u8, String)> {
    let days = at.div_euclid(86_400);
    // A year has less than 366 days, so this is at most some years too early.
    let mut year = 1970 + days / 366 - i64::from(days < 0);
    while days_from_epoch(year + 1, 1, 1) <= days {
        year += 1;
    }
    let mut month = 1;
    let mut day = days - days_from_epoch(year, 1, 1) + 1;
    while day > days_in_month(year, month) {
        day -= days_in_month(year, month);
        month += 1;
    }
    let second = at.rem_euclid(86_400);
    let (hour, minute, second) = (second / 3_600, second / 60 % 60, second % 60);
    let (tag, century) = match year {
        1950..=2049 => (tag::UTC_TIME, None),
        2050..=9999 => (tag::GENERALIZED_TIME, Some(year / 100)),
        _ => return None,
    };
    let rest = [year % 100, month, day, hour, minute, second];
    let mut text = String::with_capacity(GENERALIZED_TIME_BYTES);
    // Each certificate has two times, and formatting them takes several times as long.
    for pair in century.into_iter().chain(rest) {
        text.extend([pair / 10, pair % 10].map(digit));
    }
    text.push('Z');
    Some((tag, text))
}

/// `YYYYMMDDHHMMSSZ`.
const GENERALIZED_TIME_BYTES: usize = 15;

/// The character for a number below ten.
fn digit(number: i64) -> char {
    u32::try_from(number)
        .ok()
        .and_then(|number| char::from_digit(number, 10))
        .unwrap_or('0')
}

/// Creates a certificate from its to-be-signed bytes and their signature. The outer algorithm
/// repeats the inner one, as RFC 5280 §4.1.1.2 requires.
pub(crate) fn assemble(tbs_der: &[u8], signature: &[u8]) -> Result<Vec<u8>, DerError> {
    let algorithm = signed_algorithm(tbs_der)?;
    let bits = encode(tag::BIT_STRING, &[&[0], signature]);
    Ok(encode(tag::SEQUENCE, &[tbs_der, algorithm, &bits]))
}

/// The signed bytes of exactly one certificate, the algorithm in them, and the outer algorithm.
/// The other signed fields are not parsed.
pub(crate) fn split(der: &[u8]) -> Result<[&[u8]; 3], DerError> {
    let mut outer = Reader::new(der);
    let mut fields = outer.nested(tag::SEQUENCE)?;
    outer.finish()?;
    let tbs = fields.value(tag::SEQUENCE)?.raw;
    let outer_algorithm = fields.value(tag::SEQUENCE)?.raw;
    fields.octet_aligned_bits()?;
    fields.finish()?;
    Ok([tbs, signed_algorithm(tbs)?, outer_algorithm])
}

fn signed_algorithm(tbs_der: &[u8]) -> Result<&[u8], DerError> {
    let mut fields = Reader::new(tbs_der).nested(tag::SEQUENCE)?;
    // version, serial, signature: RFC 5280 §4.1
    let [_, _, algorithm] = [fields.any()?, fields.any()?, fields.any()?];
    Ok(algorithm.raw)
}

/// The same to-be-signed bytes with another issuer name.
pub(crate) fn with_issuer(tbs_der: &[u8], issuer: &[u8]) -> Result<Vec<u8>, DerError> {
    // version, serial, signature, issuer: RFC 5280 §4.1
    with_field(tbs_der, 3, issuer)
}

/// The same to-be-signed bytes with another subject.
pub(crate) fn with_subject(tbs_der: &[u8], subject: &[u8]) -> Result<Vec<u8>, DerError> {
    // ... issuer, validity, subject: RFC 5280 §4.1
    with_field(tbs_der, 5, subject)
}

fn with_field(tbs_der: &[u8], at: usize, field: &[u8]) -> Result<Vec<u8>, DerError> {
    // Parse everything first, so that the code below meets no surprises.
    Tbs::parse(tbs_der)?;
    Ok(replace_field(tbs_der, at, field)?.unwrap_or_default())
}

/// The SEQUENCE `der` with another field at position `at`; `None` if it has fewer fields.
pub(crate) fn replace_field(
    der: &[u8],
    at: usize,
    field: &[u8],
) -> Result<Option<Vec<u8>>, DerError> {
    let mut fields = Reader::new(der).nested(tag::SEQUENCE)?;
    let mut parts: Vec<&[u8]> = Vec::with_capacity(8);
    while !fields.is_empty() {
        parts.push(fields.any()?.raw);
    }
    let Some(part) = parts.get_mut(at) else {
        return Ok(None);
    };
    *part = field;
    Ok(Some(encode(tag::SEQUENCE, &parts)))
}

#[cfg(test)]
mod tests;
