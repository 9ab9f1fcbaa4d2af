//! What an update has removed from entries. It replaces every field, so a forgotten flag removes a value.

use std::collections::BTreeMap;
use std::sync::Arc;

use chancery_api::spire::api::types;
use chancery_raft_store::Directory;
use chancery_raft_store::model::Entry;

/// Entries that get a warning of their own. A response has only a few warnings.
const NAMED_MAX: usize = 3;

/// The entries of an update as they were before it, by ID.
#[derive(Default)]
pub(super) struct Before(BTreeMap<String, Arc<Entry>>);

impl Before {
    pub(super) fn of(directory: &Directory, updates: &[types::Entry]) -> Self {
        let stored = |update: &types::Entry| {
            Some((update.id.clone(), Arc::clone(directory.entry(&update.id)?)))
        };
        Self(updates.iter().filter_map(stored).collect())
    }

    /// Warnings for the entries that were `updated`.
    pub(super) fn warnings(&self, directory: &Directory, updated: &[String]) -> Vec<String> {
        let mut all = updated.iter().filter_map(|id| {
            let removed = removed(self.0.get(id)?, directory.entry(id)?).join(", ");
            (!removed.is_empty())
                .then(|| format!("the update has removed from entry {id}: {removed}"))
        });
        let mut warnings = Vec::from_iter(all.by_ref().take(NAMED_MAX));
        if let more @ 1.. = all.count() {
            warnings.push(format!(
                "the update has removed values from {more} more; `chancery audit search -log admin` shows them"
            ));
        }
        warnings
    }
}

/// Each by the flag that would have kept it. Selectors are left out: an update must name them, and they may have secrets.
fn removed(before: &Entry, after: &Entry) -> Vec<String> {
    let (old, new) = (&before.svid_values, &after.svid_values);
    let lists: [(&str, &[String], &[String]); 5] = [
        ("dns", &before.dns_names, &after.dns_names),
        (
            "federatesWith",
            &before.federates_with,
            &after.federates_with,
        ),
        ("claim", &old.claims, &new.claims),
        ("subject", &old.subject, &new.subject),
        ("ip", &old.ip_addresses, &new.ip_addresses),
    ];
    let mut removed = Vec::new();
    for (flag, before, after) in lists {
        let gone = before.iter().filter(|value| !after.contains(value));
        removed.extend(gone.map(|value| format!("-{flag} {value}")));
    }
    let kept = single_values(after);
    for ((flag, before), (_, after)) in single_values(before).into_iter().zip(kept) {
        if let (Some(value), None) = (before, after) {
            removed.push(format!("-{flag} {value}").trim_end().to_owned());
        }
    }
    removed
}

/// By flag: the value if the field is set, which is empty for a switch.
fn single_values(entry: &Entry) -> [(&'static str, Option<String>); 10] {
    let number = |number: i64| (number != 0).then(|| number.to_string());
    let switch = |is_set: bool| is_set.then(String::new);
    [
        (
            "hint",
            (!entry.hint.is_empty()).then(|| entry.hint.to_string()),
        ),
        ("x509SVIDTTL", number(entry.x509_svid_ttl.into())),
        ("jwtSVIDTTL", number(entry.jwt_svid_ttl.into())),
        ("witSVIDTTL", number(entry.wit_svid_ttl.into())),
        ("entryExpiry", number(entry.expires_at)),
        ("admin", switch(entry.admin)),
        ("downstream", switch(entry.downstream)),
        ("storeSVID", switch(entry.store_svid)),
        (
            "disableX509SVIDPrefetch",
            switch(entry.disable_x509_svid_prefetch),
        ),
        ("jwtSVIDIncludeJTI", switch(entry.jwt_svid_include_jti)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_names_what_is_gone_but_not_what_has_changed() {
        let before = Entry {
            dns_names: vec!["a".to_owned(), "b".to_owned()].into(),
            hint: "external".into(),
            x509_svid_ttl: 60,
            jwt_svid_ttl: 30,
            admin: true,
            ..Entry::default()
        };
        let after = Entry {
            dns_names: vec!["b".to_owned(), "c".to_owned()].into(),
            x509_svid_ttl: 90,
            ..Entry::default()
        };
        let expected = ["-dns a", "-hint external", "-jwtSVIDTTL 30", "-admin"];
        assert_eq!(removed(&before, &after), expected);
        assert!(removed(&before, &before).is_empty());
    }
}
