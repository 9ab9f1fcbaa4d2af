//! Converts the attributes of certificates to and from the messages of plugins.

use chancery_identity::x509_svid::{Additions, ExtraExtension, Oid};
use chancery_plugin::sdk::server::credential_composer as api;

use crate::issue::{Subject, USER_ID};

/// What a plugin chose for a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Composition {
    /// The whole subject.
    pub subject: Subject,
    /// DNS names and extensions.
    pub additions: Additions,
    /// certificatePolicies of a CA, unless it is among the extensions.
    pub policies: Option<ExtraExtension>,
}

pub(super) fn of_ca(subject: &Subject) -> api::X509caAttributes {
    api::X509caAttributes {
        subject: Some(name(subject)),
        ..Default::default()
    }
}

pub(super) fn of_svid(subject: &Subject, dns_names: &[String]) -> api::X509svidAttributes {
    api::X509svidAttributes {
        subject: Some(name(subject)),
        dns_sans: dns_names.to_vec(),
        extra_extensions: Vec::new(),
    }
}

/// Reads a plugin's attributes of a CA.
///
/// # Errors
/// What is invalid.
pub fn read_ca(answer: &api::X509caAttributes) -> Result<Composition, String> {
    let extensions = read_extensions(&answer.extra_extensions)?;
    let policies = answer.policy_identifiers.iter().map(|text| oid(text));
    let policies = policies.collect::<Result<Vec<_>, _>>()?;
    let policies = (!policies.is_empty()).then(|| ExtraExtension::policies(&policies));
    Ok(Composition {
        subject: read_name(answer.subject.as_ref())?,
        policies: policies.filter(|own| extensions.iter().all(|extra| extra.id != own.id)),
        additions: Additions {
            dns_names: Vec::new(),
            extensions,
        },
    })
}

/// Reads a plugin's attributes of an X.509-SVID.
///
/// # Errors
/// What is invalid.
pub fn read_svid(answer: &api::X509svidAttributes) -> Result<Composition, String> {
    Ok(Composition {
        subject: read_name(answer.subject.as_ref())?,
        policies: None,
        additions: Additions {
            dns_names: answer.dns_sans.clone(),
            extensions: read_extensions(&answer.extra_extensions)?,
        },
    })
}

fn name(subject: &Subject) -> api::DistinguishedName {
    let subject = subject.clone();
    let user_id = subject
        .user_id
        .map(|string_value| api::AttributeTypeAndValue {
            oid: USER_ID.to_owned(),
            string_value,
        });
    api::DistinguishedName {
        country: subject.country,
        organization: subject.organization,
        organizational_unit: subject.organizational_unit,
        locality: subject.locality,
        province: subject.state,
        street_address: subject.street,
        postal_code: subject.postal_code,
        serial_number: subject.serial_number.unwrap_or_default(),
        common_name: subject.common_name.unwrap_or_default(),
        extra_names: Vec::from_iter(user_id),
    }
}

fn read_name(name: Option<&api::DistinguishedName>) -> Result<Subject, String> {
    let name = name.ok_or("the subject is missing")?.clone();
    let extra = name.extra_names.into_iter();
    let extra = extra.map(|extra| Ok((oid(&extra.oid)?, extra.string_value)));
    Ok(Subject {
        country: name.country,
        organization: name.organization,
        organizational_unit: name.organizational_unit,
        locality: name.locality,
        state: name.province,
        street: name.street_address,
        postal_code: name.postal_code,
        common_name: Some(name.common_name).filter(|text| !text.is_empty()),
        serial_number: Some(name.serial_number).filter(|text| !text.is_empty()),
        user_id: None,
        separates_values: false,
        extra_names: extra.collect::<Result<_, String>>()?,
    })
}

fn read_extensions(extensions: &[api::X509Extension]) -> Result<Vec<ExtraExtension>, String> {
    let read = |extension: &api::X509Extension| {
        Ok(ExtraExtension {
            id: oid(&extension.oid)?,
            critical: extension.critical,
            value: extension.value.clone(),
        })
    };
    extensions.iter().map(read).collect()
}

fn oid(text: &str) -> Result<Oid, String> {
    Oid::parse(text).ok_or_else(|| {
        format!(
            "\"{:.64}\" is not an OID",
            text.escape_default().to_string()
        )
    })
}
