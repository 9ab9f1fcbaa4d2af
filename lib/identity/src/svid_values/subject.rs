//! Fields of the subject of X.509-SVIDs.

use std::collections::BTreeSet;
use std::fmt;

use super::{check_pattern, check_visible, invalid, matches};

/// `ub-common-name` of RFC 5280, appendix A.1.
pub const COMMON_NAME_CHARS_MAX: usize = 64;
/// Most subject fields of an entry.
const FIELDS_MAX: usize = 16;

/// The types of fields that an entry can set, in the order of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SubjectKind {
    /// `C`
    Country,
    /// `ST`
    State,
    /// `L`
    Locality,
    /// `O`
    Organization,
    /// `OU`
    OrganizationalUnit,
    /// `CN`
    CommonName,
}

impl SubjectKind {
    const ALL: [Self; 6] = [
        Self::Country,
        Self::State,
        Self::Locality,
        Self::Organization,
        Self::OrganizationalUnit,
        Self::CommonName,
    ];

    fn label(self) -> &'static str {
        match self {
            Self::Country => "C",
            Self::State => "ST",
            Self::Locality => "L",
            Self::Organization => "O",
            Self::OrganizationalUnit => "OU",
            Self::CommonName => "CN",
        }
    }

    /// RFC 5280, appendix A.1.
    fn chars_max(self) -> usize {
        match self {
            Self::Country => 2,
            Self::State | Self::Locality => 128,
            Self::Organization | Self::OrganizationalUnit => 64,
            Self::CommonName => COMMON_NAME_CHARS_MAX,
        }
    }

    fn may_repeat(self) -> bool {
        matches!(self, Self::Organization | Self::OrganizationalUnit)
    }
}

/// A field of a subject, or a rule that allows fields.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SubjectField {
    /// Its type.
    pub kind: SubjectKind,
    /// Its value.
    pub value: String,
}

impl SubjectField {
    /// Reads `TYPE=VALUE`.
    ///
    /// # Errors
    /// Why it is invalid, without the text itself.
    pub fn parse(text: &str) -> Result<Self, String> {
        let field = Self::read(text)?;
        let is_code = field.value.len() == 2 && field.value.bytes().all(|c| c.is_ascii_uppercase());
        match field.kind == SubjectKind::Country && !is_code {
            true => Err("a country must have two capital letters, such as DE".to_owned()),
            false => Ok(field),
        }
    }

    /// Reads a rule: a field whose value may end with `*`.
    ///
    /// # Errors
    /// Why it is invalid, without the text itself.
    pub fn parse_rule(text: &str) -> Result<Self, String> {
        let rule = Self::read(text)?;
        check_pattern(&rule.value).map(|()| rule)
    }

    /// Whether one of the rules allows it.
    #[must_use]
    pub fn is_allowed_by(&self, rules: &[String]) -> bool {
        let mut rules = rules.iter().filter_map(|rule| Self::parse_rule(rule).ok());
        rules.any(|rule| rule.kind == self.kind && matches(&rule.value, &self.value))
    }

    fn read(text: &str) -> Result<Self, String> {
        let (label, value) = text
            .split_once('=')
            .ok_or("it must be TYPE=VALUE, such as OU=payments")?;
        let kind = SubjectKind::ALL
            .into_iter()
            .find(|kind| kind.label().eq_ignore_ascii_case(label))
            .ok_or("its type must be C, ST, L, O, OU or CN")?;
        check_visible(value)?;
        // Many verifiers search the text of the whole subject for `CN=`.
        if value.contains('=') {
            return Err("a value must not contain =; give each field on its own".to_owned());
        }
        if value.chars().count() > kind.chars_max() {
            return Err(format!(
                "{} may have at most {} characters",
                kind.label(),
                kind.chars_max()
            ));
        }
        Ok(Self {
            kind,
            value: value.to_owned(),
        })
    }
}

/// The canonical form.
impl fmt::Display for SubjectField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.kind.label(), self.value)
    }
}

/// Reads the subject fields of an entry, and sorts them.
///
/// # Errors
/// The first field that is invalid, and why.
pub fn parse_subject(texts: &[String]) -> Result<Vec<SubjectField>, String> {
    let mut fields = BTreeSet::<SubjectField>::new();
    for text in texts {
        let refuse = |why: &str| invalid("subject field", text, why);
        let field = SubjectField::parse(text).map_err(|why| refuse(&why))?;
        let is_rival = |other: &SubjectField| other.kind == field.kind && *other != field;
        if !field.kind.may_repeat() && fields.iter().any(is_rival) {
            return Err(refuse("only O and OU may have several values"));
        }
        fields.insert(field);
        if fields.len() > FIELDS_MAX {
            return Err(refuse(&format!("an entry may have at most {FIELDS_MAX}")));
        }
    }
    Ok(Vec::from_iter(fields))
}
