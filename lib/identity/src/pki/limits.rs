//! What a chain of CAs allows below it: depth, names and usages.
//!
//! Verifiers read some constraints differently. A test compares these rules with OpenSSL 3, Go and Java.

use std::fmt;
use std::net::IpAddr;

use super::certificate::Certificate;
use super::constraints::{Constraints, covers_wildcard, is_below, judge};
use super::name::Name;
use crate::certificate::oid;

const PURPOSES: [(&[u8], &str); 2] = [
    (oid::CLIENT_AUTH, "clientAuth"),
    (oid::SERVER_AUTH, "serverAuth"),
];
/// Names of one constraint that a text shows.
const SHOWN_MAX: usize = 8;

/// A library that verifies certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verifier {
    /// OpenSSL.
    OpenSsl,
    /// Go, and so SPIRE. Chancery follows its rules.
    Go,
    /// Java.
    Java,
}

/// A reason for which verifiers refuse a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Objection {
    verifiers: Vec<Verifier>,
    reason: String,
}

impl Objection {
    /// Whether this verifier refuses.
    #[must_use]
    pub fn is_of(&self, verifier: Verifier) -> bool {
        self.verifiers.contains(&verifier)
    }

    /// Whether all verifiers refuse.
    #[must_use]
    pub fn is_unanimous(&self) -> bool {
        self.verifiers.len() == 3
    }
}

impl fmt::Display for Objection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |verifier: &Verifier| match verifier {
            Verifier::OpenSsl => "OpenSSL",
            Verifier::Go => "Go",
            Verifier::Java => "Java",
        };
        let names: Vec<_> = self.verifiers.iter().map(name).collect();
        write!(f, "{} (refused by {})", self.reason, names.join(", "))
    }
}

/// The CAs above an SVID.
#[derive(Debug, Clone, Default)]
pub struct ChainLimits {
    /// The issuer first.
    cas: Vec<Ca>,
}

#[derive(Debug, Clone)]
struct Ca {
    certificate: Certificate,
    is_root: bool,
}

impl ChainLimits {
    /// The limits of `chain` (DER, the issuer first), and of its root if that is known.
    #[must_use]
    pub fn new<'a>(chain: impl IntoIterator<Item = &'a Vec<u8>>, root: Option<&'a [u8]>) -> Self {
        let cas = chain
            .into_iter()
            .map(Vec::as_slice)
            .take_while(|der| Some(*der) != root)
            .chain(root)
            .filter_map(|der| {
                Some(Ca {
                    certificate: Certificate::parse(der).ok()?,
                    is_root: Some(der) == root,
                })
            });
        Self { cas: cas.collect() }
    }

    /// Why there cannot be this many more CAs between the issuer and an SVID.
    #[must_use]
    pub fn check_depth(&self, more: u32) -> Option<Objection> {
        self.cas.iter().zip(0..).find_map(|(ca, below): (_, u32)| {
            let (limit, needed) = (ca.certificate.path_len()?, below.saturating_add(more));
            ca.objects(
                |_| limit < needed,
                || format!("has the path length constraint {limit}, but needs {needed}"),
            )
        })
    }

    /// Whether any CA limits DNS names.
    #[must_use]
    pub fn limits_dns_names(&self) -> bool {
        self.constrained()
            .any(|(_, c)| !c.permitted.dns.is_empty() || !c.excluded.dns.is_empty())
    }

    /// Why an SVID cannot have this DNS name.
    #[must_use]
    pub fn check_dns_name(&self, name: &str) -> Option<Objection> {
        self.constrained()
            .filter_map(|(ca, c)| {
                ca.objects(
                    |verifier| !allows_dns(c, name, verifier),
                    || format!("has name constraints that do not permit the DNS name {name:?}"),
                )
            })
            .max_by_key(|objection| objection.verifiers.len())
    }

    /// Whether an SVID can have this IP address.
    #[must_use]
    pub fn allows_address(&self, address: &IpAddr) -> bool {
        self.constrained().all(|(_, c)| c.allow_address(address))
    }

    /// Why verifiers refuse every SVID of this trust domain with this subject (DER), as a TLS client or server.
    #[must_use]
    pub fn check_svids(&self, trust_domain: &str, subject: &[u8]) -> Vec<Objection> {
        let subject = Name::parse(subject).unwrap_or_default();
        let mut found = Vec::from_iter(self.check_depth(0));
        for (at, ca) in self.cas.iter().enumerate() {
            found.extend(ca.check_purposes());
            let is_partial = ca.is_root && ca.certificate.raw_issuer != ca.certificate.raw_subject;
            found.extend(ca.objects(
                |verifier| is_partial && verifier == Verifier::OpenSsl,
                || "ends the chain, but is not a self-signed root".to_owned(),
            ));
            let Some(c) = &ca.certificate.extensions.constraints else {
                continue;
            };
            found.extend(ca.objects(
                |verifier| !allows_host(c, trust_domain, verifier),
                || {
                    format!(
                        "has name constraints that do not permit the URI spiffe://{trust_domain}"
                    )
                },
            ));
            let below = self.cas[..at].iter().map(|below| &below.certificate);
            found.extend([&subject].into_iter().chain(below.clone().map(Certificate::subject)).find_map(|name| {
                let is_allowed = judge(&c.permitted.directories, &c.excluded.directories, |base, _| name.is_within(base));
                ca.objects(|verifier| !is_allowed && verifier != Verifier::Go, || format!("has a directory name constraint that does not permit the subject {:?}", name.to_string()))
            }));
            found.extend(below.filter(|below| below.dns_names().is_empty()).find_map(|below| {
                let name = below.subject().common_name();
                let is_host = name.split('.').all(|label| !label.is_empty() && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-'));
                ca.objects(|verifier| verifier == Verifier::Java && is_host && !allows_dns(c, &name, verifier), || format!("has name constraints that do not permit the common name {name:?}, which looks like a DNS name"))
            }));
        }
        found
    }

    /// What the chain allows, one limit each; empty if it has none.
    #[must_use]
    pub fn describe(&self) -> Vec<String> {
        let room = self
            .cas
            .iter()
            .zip(0..)
            .filter_map(|(ca, below)| Some(ca.certificate.path_len()?.saturating_sub(below)));
        let mut lines = Vec::from_iter(
            room.min()
                .map(|room| format!("further levels of CAs: {room}")),
        );
        for (_, c) in self.constrained() {
            for (word, names) in [("only", &c.permitted), ("except", &c.excluded)] {
                let subjects = names.directories.iter().map(ToString::to_string).collect();
                for (kind, names) in [
                    ("DNS names", &names.dns),
                    ("URIs", &names.uris),
                    ("subjects", &subjects),
                ] {
                    let shown: Vec<_> = names
                        .iter()
                        .take(SHOWN_MAX)
                        .map(|name| format!("{name:?}"))
                        .collect();
                    let more = if names.len() > SHOWN_MAX {
                        " and more"
                    } else {
                        ""
                    };
                    lines.extend(
                        (!shown.is_empty())
                            .then(|| format!("{kind}: {word} {}{more}", shown.join(", "))),
                    );
                }
            }
        }
        let missing = PURPOSES.iter().filter(|(id, _)| {
            self.cas
                .iter()
                .any(|ca| ca.lacks(id) && ca.lacks(oid::ANY_PURPOSE))
        });
        lines.extend(missing.map(|(_, name)| format!("extended key usage: not {name}")));
        lines
    }

    fn constrained(&self) -> impl Iterator<Item = (&Ca, &Constraints)> {
        self.cas
            .iter()
            .filter_map(|ca| Some((ca, ca.certificate.extensions.constraints.as_ref()?)))
    }
}

impl Ca {
    fn objects(
        &self,
        refuses: impl Fn(Verifier) -> bool,
        reason: impl FnOnce() -> String,
    ) -> Option<Objection> {
        // Java uses only the name and the key of a root.
        let verifiers: Vec<_> = [Verifier::OpenSsl, Verifier::Go, Verifier::Java]
            .into_iter()
            .filter(|verifier| refuses(*verifier) && !(self.is_root && *verifier == Verifier::Java))
            .collect();
        (!verifiers.is_empty()).then(|| Objection {
            verifiers,
            reason: format!(
                "CA {:?} {}",
                self.certificate.subject().to_string(),
                reason()
            ),
        })
    }

    fn lacks(&self, purpose: &[u8]) -> bool {
        self.certificate
            .purposes()
            .is_some_and(|all| all.iter().all(|id| id != purpose))
    }

    fn check_purposes(&self) -> Option<Objection> {
        let missing: Vec<_> = PURPOSES
            .iter()
            .filter(|(id, _)| self.lacks(id))
            .map(|(_, name)| *name)
            .collect();
        let refuses = |verifier| match verifier {
            Verifier::OpenSsl => !missing.is_empty(),
            Verifier::Go => !missing.is_empty() && self.lacks(oid::ANY_PURPOSE),
            Verifier::Java => false,
        };
        self.objects(refuses, || {
            format!(
                "has an extended key usage without {}",
                missing.join(" and ")
            )
        })
    }
}

fn allows_dns(c: &Constraints, name: &str, verifier: Verifier) -> bool {
    judge(
        &c.permitted.dns,
        &c.excluded.dns,
        |base, excluding| match verifier {
            Verifier::OpenSsl => is_below(name, base),
            Verifier::Go => is_below(name, base) || (excluding && covers_wildcard(name, base)),
            // Before version 22, a constraint with a leading dot matches nothing.
            Verifier::Java => is_below(name, base) && !base.starts_with('.'),
        },
    )
}

/// RFC 5280 §4.2.1.10: without a leading dot, a constraint on URIs names one host. Go also accepts those below it.
fn allows_host(c: &Constraints, host: &str, verifier: Verifier) -> bool {
    judge(&c.permitted.uris, &c.excluded.uris, |base, _| {
        match verifier == Verifier::Go || base.starts_with('.') {
            true => is_below(host, base),
            false => host.eq_ignore_ascii_case(base),
        }
    })
}
