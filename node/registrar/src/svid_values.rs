//! The claims, subject fields and IP addresses of resources, and the rules for them.
//!
//! No release has applied them without these rules, so no resource is exempt.

use chancery_identity::svid_values::Claim;
use chancery_raft_store::Directory;
use chancery_raft_store::command::{Breach, Rule};
use chancery_raft_store::model::{Entry, SvidValues};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::Settings;
use crate::departments::below;
use crate::entry::is_owned;
use crate::model::Model;

/// The fields that both kinds of resources have.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    claims: Map<String, Value>,
    subject: Vec<String>,
    ip_addresses: Vec<String>,
}

/// Reads them from the spec of a resource.
pub(crate) fn parse(spec: &Value) -> Result<SvidValues, String> {
    let spec = Spec::deserialize(spec).map_err(|error| error.to_string())?;
    let claims = spec.claims.into_iter().map(|(name, value)| {
        let claim = Claim::new(&name, value).map_err(|why| format!("claims: {name:?}: {why}"));
        claim.map(|claim| claim.to_string())
    });
    let claims = claims.collect::<Result<Vec<_>, _>>()?;
    SvidValues::parse(&claims, &spec.subject, &spec.ip_addresses)
}

/// Checks that the registrar may set the values of an entry, and those of the entries that its hosts would receive.
pub(crate) fn check_allowed(
    directory: &Directory,
    settings: &Settings,
    entry: &Entry,
) -> Result<(), Breach> {
    settings.allowance.check("", &entry.svid_values)?;
    let departments = directory.departments();
    for other in below(directory, entry) {
        // Its own entries lose the values that it may not set.
        if other.svid_values.is_empty() || is_owned(&settings.name, &other.id) {
            continue;
        }
        let breach = |name| Err(Breach::new(Rule::ValuesBelow, name, &entry.spiffe_path, ""));
        if settings.allowance.check("", &other.svid_values).is_err() {
            return breach("");
        }
        if let Some(department) = departments.of_path(&entry.spiffe_path)
            && department.check_svid_values(&other.svid_values).is_err()
        {
            return breach(&department.name);
        }
    }
    Ok(())
}

/// Checks that the other entries with its SPIFFE ID have the same claims, or are about to get them. `created` are about
/// to be written before it.
pub(crate) fn check_same_claims(
    directory: &Directory,
    model: &Model,
    entry: &Entry,
    created: &[Entry],
) -> Result<(), Breach> {
    let claims = &entry.svid_values.claims;
    let will_have_them = |other: &Entry| {
        is_owned(&model.settings.name, &other.id)
            && model
                .declared(&other.id)
                .is_none_or(|declared| declared.entry.svid_values.claims == *claims)
    };
    let may_differ = !claims.is_empty() || directory.has_claims(&entry.spiffe_path);
    let stored = directory.entries_named(&entry.spiffe_path);
    let stored = stored.take_while(|_| may_differ).map(|e| &**e);
    let created = created
        .iter()
        .filter(|e| e.spiffe_path == entry.spiffe_path);
    let is_different =
        |other: &&Entry| other.svid_values.claims != *claims && !will_have_them(other);
    match stored.chain(created).find(is_different) {
        Some(other) => Err(Breach::new(
            Rule::DifferentClaims,
            "",
            &entry.spiffe_path,
            &other.id,
        )),
        None => Ok(()),
    }
}

/// What a stored entry keeps if its change is refused for `breach`. If claims differ, all entries of the ID keep those
/// that they have in common.
pub(crate) fn narrowed(
    settings: &Settings,
    stored: &Entry,
    declared: &Entry,
    breach: &Breach,
) -> SvidValues {
    let stored = &stored.svid_values;
    let mut kept = stored.common(&declared.svid_values, str::to_owned);
    if breach.rule() == Rule::DifferentClaims {
        kept.claims.clone_from(&stored.claims);
    }
    settings.allowance.allowed_part(&kept)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use chancery_identity::id::TrustDomain;
    use chancery_raft_store::view::Table;
    use prost::Message as _;
    use serde_json::json;

    use super::*;

    fn settings(claims: &[&str]) -> Settings {
        let raw = json!({"name": "prod", "allowed_claims": claims});
        let domain = TrustDomain::parse("example.org").unwrap();
        Settings::new(serde_json::from_value(raw).unwrap(), &domain).unwrap()
    }

    fn entry(parent: &str, path: &str, claims: Value) -> Entry {
        Entry {
            id: "by-hand".into(),
            sequence: 1,
            spiffe_path: path.into(),
            parent_path: parent.into(),
            svid_values: parse(&json!({ "claims": claims })).unwrap().into(),
            ..Entry::default()
        }
    }

    #[test]
    fn parse_gives_canonical_values_and_names_an_invalid_claim() {
        let spec = json!({"claims": {"groups": ["a"]}, "subject": ["ou=a"], "ipAddresses": ["::ffff:10.0.0.1"], "hint": "x"});
        let values = parse(&spec).unwrap();
        let all = [values.claims, values.subject, values.ip_addresses].concat();
        assert_eq!(all, [r#"groups=["a"]"#, "OU=a", "10.0.0.1"]);
        let error = parse(&json!({"claims": {"sub": "x"}})).unwrap_err();
        assert!(error.starts_with("claims: \"sub\""), "{error}");
    }

    #[test]
    fn check_allowed_covers_the_entry_and_those_below_it() {
        let mut directory = Directory::default();
        let guarded = entry("/pool", "/db", json!({"groups": "db"})).encode_to_vec();
        let key = Table::Entries.key(b"by-hand");
        directory.absorb_row(&key, Some(&guarded)).unwrap();
        let rule = |allowed: &[&str], path: &str, claims: Value| {
            let checked = check_allowed(
                &directory,
                &settings(allowed),
                &entry("/node", path, claims),
            );
            checked.err().map(|breach| breach.rule())
        };
        assert_eq!(rule(&[], "/web", json!({})), None);
        assert_eq!(
            rule(&[], "/web", json!({"groups": "db"})),
            Some(Rule::Claim)
        );
        assert_eq!(rule(&["groups=db"], "/web", json!({"groups": "db"})), None);
        assert_eq!(rule(&[], "/pool", json!({})), Some(Rule::ValuesBelow));
        assert_eq!(rule(&["groups=db"], "/pool", json!({})), None);
    }

    #[test]
    fn narrowed_loses_what_is_no_longer_declared_or_allowed() {
        let stored = entry("/node", "/web", json!({"a": "1", "b": "1", "c": "1"}));
        let declared = entry("/node", "/web", json!({"a": "1", "c": "1", "d": "1"}));
        let kept = |rule| {
            let breach = Breach::new(rule, "", "", "");
            narrowed(
                &settings(&["a=*", "b=*", "d=*"]),
                &stored,
                &declared,
                &breach,
            )
            .claims
        };
        assert_eq!(kept(Rule::Claim), ["a=1"]);
        assert_eq!(kept(Rule::DifferentClaims), ["a=1", "b=1"]);
    }
}
