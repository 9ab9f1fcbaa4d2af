//! Rules about the subject alternative name, and about the ID itself.

use std::net::IpAddr;

use super::super::{Profile, ProfileViolation};
use super::{RuleInput, RuleResult};
use crate::certificate::{GeneralName, oid};
use crate::der::tag;
use crate::dns;
use crate::id::SpiffeId;

fn san<'a>(input: &RuleInput<'a>) -> &'a [GeneralName<'a>] {
    let known = input.tbs.extensions.subject_alt_name.as_ref();
    known.map_or(&[], |known| &known.value)
}

/// There is a subject alternative name.
pub(super) fn san_present(input: &RuleInput<'_>) -> RuleResult {
    match input.tbs.extensions.subject_alt_name {
        Some(_) => Ok(()),
        None => Err(ProfileViolation::Missing("subjectAltName")),
    }
}

/// It is not critical, because the subject is not empty.
pub(super) fn san_not_critical(input: &RuleInput<'_>) -> RuleResult {
    match &input.tbs.extensions.subject_alt_name {
        Some(known) if known.critical => Err(ProfileViolation::Criticality("subjectAltName")),
        _ => Ok(()),
    }
}

/// Exactly one URI.
pub(super) fn one_uri(input: &RuleInput<'_>) -> RuleResult {
    let is_uri = |name: &&GeneralName<'_>| matches!(name, GeneralName::Uri(_));
    let count = san(input).iter().filter(is_uri).count();
    if count != 1 && input.tbs.extensions.subject_alt_name.is_some() {
        return Err(ProfileViolation::UriCount(count));
    }
    Ok(())
}

/// The first URI is the expected ID, byte for byte.
pub(super) fn uri_is_expected(input: &RuleInput<'_>) -> RuleResult {
    let first = san(input).iter().find_map(|name| match name {
        GeneralName::Uri(uri) => Some(*uri),
        _ => None,
    });
    match first {
        Some(uri) if uri != input.expected.id.as_str() => Err(ProfileViolation::UriDiffers),
        _ => Ok(()),
    }
}

/// The only other names are the IP addresses of the profile, unless a plugin wrote the names.
pub(super) fn no_other_names(input: &RuleInput<'_>) -> RuleResult {
    let found = san(input).iter().filter_map(|name| match name {
        GeneralName::Other { tag, contents } => Some(ip_address(*tag, contents)),
        _ => None,
    });
    let expected = input.expected.profile.ip_addresses().iter();
    if !found.eq(expected.copied().map(Some)) && !input.is_composed(oid::SUBJECT_ALT_NAME) {
        return Err(ProfileViolation::OtherName);
    }
    Ok(())
}

fn ip_address(kind: u8, octets: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(octets).ok().map(IpAddr::from);
    v4.or(<[u8; 16]>::try_from(octets).ok().map(IpAddr::from))
        .filter(|_| kind == tag::primitive(7))
}

/// The DNS names are those of the profile or the plugin, in the same order and number.
pub(super) fn dns_names_are_expected(input: &RuleInput<'_>) -> RuleResult {
    let found = san(input).iter().filter_map(|name| match name {
        GeneralName::Dns(dns) => Some(*dns),
        _ => None,
    });
    let expected = match input.additions {
        Some(additions) => &additions.dns_names,
        None => input.expected.profile.dns_names(),
    };
    let expected = expected.iter().map(String::as_str);
    if !found.eq(expected) && !input.is_composed(oid::SUBJECT_ALT_NAME) {
        return Err(ProfileViolation::DnsNames);
    }
    Ok(())
}

/// Every DNS name is valid.
pub(super) fn dns_names_are_valid(input: &RuleInput<'_>) -> RuleResult {
    let invalid = |name: &GeneralName<'_>| match name {
        GeneralName::Dns(dns) => dns::validate(dns).is_err(),
        _ => false,
    };
    if san(input).iter().any(invalid) {
        return Err(ProfileViolation::DnsNameInvalid);
    }
    Ok(())
}

/// The IDs of signing certificates have no path, the server has its own path, and other leaves have
/// any path (X509-SVID §4.1, §5.2).
pub(super) fn id_path_fits(input: &RuleInput<'_>) -> RuleResult {
    let id = input.expected.id;
    let fits = match input.expected.profile {
        Profile::SelfSignedCa | Profile::DownstreamCa | Profile::Intermediate => {
            id.path().is_empty()
        }
        Profile::Server => *id == SpiffeId::server(&id.trust_domain()),
        // Their namespaces require a path.
        Profile::Agent | Profile::Workload { .. } => true,
    };
    if fits {
        Ok(())
    } else {
        Err(ProfileViolation::IdPath)
    }
}

/// Agents have an ID in the agents' namespace, and workloads one outside the reserved namespace, so
/// that no entry can impersonate a server.
pub(super) fn id_kind_fits(input: &RuleInput<'_>) -> RuleResult {
    let id = input.expected.id;
    match input.expected.profile {
        Profile::Agent => id.require_agent(&id.trust_domain()),
        Profile::Workload { .. } => id.require_workload(&id.trust_domain()),
        _ => Ok(()),
    }
    .map_err(ProfileViolation::IdKind)
}

/// The ID is in the issuer's trust domain, if the issuer has one.
pub(super) fn trust_domain_is_issuers(input: &RuleInput<'_>) -> RuleResult {
    let issuer = input
        .expected
        .issuer
        .and_then(|issuer| issuer.trust_domain());
    match issuer {
        Some(trust_domain) if !input.expected.id.is_member_of(trust_domain) => {
            Err(ProfileViolation::TrustDomain)
        }
        _ => Ok(()),
    }
}
