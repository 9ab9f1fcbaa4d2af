//! The claims, subject fields and IP addresses of an entry, and who may set which.
//!
//! They grant rights in other systems. So an administrator of the cluster may set any, and everybody else only those
//! of an [`Allowance`]. [`Allowance::check`] is the one rule for members of departments, the clusters of departments and
//! registrars.

use chancery_identity::svid_values::{
    Claim, IpRange, SubjectField, parse_addresses, parse_claims, parse_subject,
};
use prost::Message;

use super::Shareable;
use crate::command::{Breach, Rule};

/// What an entry adds to its SVIDs, in the canonical forms of [`chancery_identity::svid_values`].
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct SvidValues {
    /// Of JWT-SVIDs. All entries with one SPIFFE ID have the same.
    #[prost(string, repeated, tag = "1")]
    pub claims: Vec<String>,
    /// Of X.509-SVIDs.
    #[prost(string, repeated, tag = "2")]
    pub subject: Vec<String>,
    /// Of X.509-SVIDs.
    #[prost(string, repeated, tag = "3")]
    pub ip_addresses: Vec<String>,
}

/// The [`SvidValues`] that a department or a registrar may set. The default allows none.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Allowance {
    /// Rules for claims.
    #[prost(string, repeated, tag = "1")]
    pub claims: Vec<String>,
    /// Rules for subject fields.
    #[prost(string, repeated, tag = "2")]
    pub subject_fields: Vec<String>,
    /// Rules for IP addresses.
    #[prost(string, repeated, tag = "3")]
    pub ip_ranges: Vec<String>,
}

impl SvidValues {
    /// Checks values, and gives them their canonical form.
    ///
    /// # Errors
    /// The first invalid one, and why.
    pub fn parse(
        claims: &[String],
        subject: &[String],
        ip_addresses: &[String],
    ) -> Result<Self, String> {
        Ok(Self {
            claims: texts(&parse_claims(claims)?),
            subject: texts(&parse_subject(subject)?),
            ip_addresses: texts(&parse_addresses(ip_addresses)?),
        })
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.claims.is_empty() && self.subject.is_empty() && self.ip_addresses.is_empty()
    }

    /// Those that `other` has too, after `shown` was applied to them. A part of a subject could be another workload's
    /// whole subject, so it stays whole or not at all.
    #[must_use]
    pub fn common(&self, other: &Self, shown: impl Fn(&str) -> String) -> Self {
        let subject = self.subject.iter().map(|field| shown(field));
        let has_same_subject = subject.eq(other.subject.iter().cloned());
        Self {
            claims: kept(&self.claims, |claim| other.claims.contains(&shown(claim))),
            subject: kept(&self.subject, |_| has_same_subject),
            ip_addresses: kept(&self.ip_addresses, |address| {
                other.ip_addresses.contains(&shown(address))
            }),
        }
    }
}

impl Shareable for SvidValues {
    const EMPTY: &'static Self = &Self {
        claims: Vec::new(),
        subject: Vec::new(),
        ip_addresses: Vec::new(),
    };

    fn shrink(&mut self) {
        for list in [&mut self.claims, &mut self.subject, &mut self.ip_addresses] {
            list.shrink_to_fit();
        }
    }
}

impl Allowance {
    /// Allows nothing.
    pub const NONE: &'static Self = &Self {
        claims: Vec::new(),
        subject_fields: Vec::new(),
        ip_ranges: Vec::new(),
    };
    /// Most rules of each kind.
    const RULES_MAX: usize = 64;
    /// Most bytes of all rules. One response has the records of all departments.
    const BYTES_MAX: usize = 8 << 10;

    /// Checks rules, and gives them their canonical form.
    ///
    /// # Errors
    /// The first invalid one, and why.
    pub fn parse(
        claims: &[String],
        subject_fields: &[String],
        ip_ranges: &[String],
    ) -> Result<Self, String> {
        let allowance = Self {
            claims: rules("allowed claim", claims, Claim::parse_rule)?,
            subject_fields: rules(
                "allowed subject field",
                subject_fields,
                SubjectField::parse_rule,
            )?,
            ip_ranges: rules("allowed IP range", ip_ranges, IpRange::parse)?,
        };
        match allowance.encoded_len() <= Self::BYTES_MAX {
            true => Ok(allowance),
            false => Err(format!(
                "the allowed claims, subject fields and IP ranges may have at most {} bytes together",
                Self::BYTES_MAX
            )),
        }
    }

    /// Checks that it allows all of `values`. It is that of `department`, or of a registrar if the name is empty.
    ///
    /// # Errors
    /// The first value that it does not allow.
    pub fn check(&self, department: &str, values: &SvidValues) -> Result<(), Breach> {
        let breach = |rule, value: &String| Err(Breach::new(rule, department, value, ""));
        if let Some(claim) = values.claims.iter().find(|c| !self.allows_claim(c)) {
            return breach(Rule::Claim, claim);
        }
        if let Some(field) = values
            .subject
            .iter()
            .find(|f| !self.allows_subject_field(f))
        {
            return breach(Rule::SubjectField, field);
        }
        match values.ip_addresses.iter().find(|a| !self.allows_ips(a)) {
            Some(address) => breach(Rule::IpAddress, address),
            None => Ok(()),
        }
    }

    /// Those of `values` that it allows. A subject stays whole or not at all.
    pub fn allowed_part(&self, values: &SvidValues) -> SvidValues {
        let allows_subject = values.subject.iter().all(|f| self.allows_subject_field(f));
        SvidValues {
            claims: kept(&values.claims, |claim| self.allows_claim(claim)),
            subject: kept(&values.subject, |_| allows_subject),
            ip_addresses: kept(&values.ip_addresses, |address| self.allows_ips(address)),
        }
    }

    /// Its rules that allow no more than `other`; `None` if no rule is left. Read as a value, a rule with `*` is allowed
    /// only by `*` alone.
    pub fn within(&self, other: &Self) -> Option<Self> {
        let narrowed = Self {
            claims: kept(&self.claims, |rule| {
                other.claims.contains(rule) || other.allows_claim(rule)
            }),
            subject_fields: kept(&self.subject_fields, |rule| {
                other.subject_fields.contains(rule) || other.allows_subject_field(rule)
            }),
            ip_ranges: kept(&self.ip_ranges, |rule| other.allows_ips(rule)),
        };
        narrowed.unless_empty()
    }

    /// As a [`Policy`](super::Policy) stores it.
    pub fn unless_empty(self) -> Option<Self> {
        (self != *Self::NONE).then_some(self)
    }

    fn allows_claim(&self, text: &str) -> bool {
        Claim::parse(text).is_ok_and(|claim| claim.is_allowed_by(&self.claims))
    }

    fn allows_subject_field(&self, text: &str) -> bool {
        SubjectField::parse(text).is_ok_and(|field| field.is_allowed_by(&self.subject_fields))
    }

    fn allows_ips(&self, text: &str) -> bool {
        IpRange::parse(text).is_ok_and(|range| range.is_allowed_by(&self.ip_ranges))
    }
}

fn texts(values: &[impl ToString]) -> Vec<String> {
    values.iter().map(ToString::to_string).collect()
}

fn kept(texts: &[String], is_kept: impl Fn(&String) -> bool) -> Vec<String> {
    texts.iter().filter(|text| is_kept(text)).cloned().collect()
}

/// The canonical forms, sorted and without duplicates.
fn rules<T: ToString>(
    what: &str,
    given: &[String],
    parse: fn(&str) -> Result<T, String>,
) -> Result<Vec<String>, String> {
    if given.len() > Allowance::RULES_MAX {
        return Err(format!(
            "there may be at most {} {what}s",
            Allowance::RULES_MAX
        ));
    }
    let canonical = |text: &String| match parse(text) {
        Ok(rule) => Ok(rule.to_string()),
        Err(why) => {
            let shown = &text[..text.floor_char_boundary(100)];
            Err(format!("the {what} {shown:?} is invalid: {why}"))
        }
    };
    let mut rules = given.iter().map(canonical).collect::<Result<Vec<_>, _>>()?;
    rules.sort_unstable();
    rules.dedup();
    Ok(rules)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|text| (*text).to_owned()).collect()
    }

    #[test]
    fn within_keeps_only_rules_that_the_other_allowance_covers() {
        let own = Allowance::parse(
            &list(&["a=x*", "a=x-1", "a=*", "b=y*", "c=z"]),
            &list(&["OU=pay", "CN=*"]),
            &list(&["10.1.0.0/16", "10.0.0.0/7"]),
        );
        let above = Allowance::parse(
            &list(&["a=x*", "b=*"]),
            &list(&["OU=p*", "CN=pay-*"]),
            &list(&["10.0.0.0/8"]),
        );
        let expected = Allowance {
            claims: list(&["a=x*", "a=x-1", "b=y*"]),
            subject_fields: list(&["OU=pay"]),
            ip_ranges: list(&["10.1.0.0/16"]),
        };
        assert_eq!(expected.within(Allowance::NONE), None);
        assert_eq!(own.unwrap().within(&above.unwrap()), Some(expected));
    }

    #[test]
    fn common_drops_a_subject_that_differs_in_one_field() {
        let values = |claims: &[&str], subject: &[&str]| {
            SvidValues::parse(&list(claims), &list(subject), &[]).unwrap()
        };
        let stored = values(&["a=1", "b=2"], &["CN=orders", "OU=test"]);
        let later = values(&["a=1", "b=3", "c=4"], &["CN=orders", "OU=other"]);
        assert_eq!(stored.common(&later, str::to_owned), values(&["a=1"], &[]));
        assert_eq!(stored.common(&stored, str::to_owned), stored);
    }
}
