//! Entries and results of batches, in SPIRE's format.

use std::fmt::Write as _;

use chancery_admin_client::paint::{Paint, Tone};
use chancery_admin_client::text;
use chancery_api::spire::api::server::entry::v1::batch_create_entry_response::Result as Written;
use chancery_api::spire::api::server::entry::v1::batch_delete_entry_response::Result as Deleted;
use chancery_api::spire::api::types::Entry;
use chancery_base::printable;

use super::parts::Wording;
use crate::batch::{Batch, failed};
use crate::verbs::department::ESTATE;

/// The output of `entry create`.
pub(super) const CREATED: Wording<Written> = Wording {
    response: "spire.api.server.entry.v1.BatchCreateEntryResponse",
    result: |result| written("create the following entry", result),
    summary: |_, _| String::new(),
    failure: "failed to create one or more entries",
};

/// The output of `entry update`.
pub(super) const UPDATED: Wording<Written> = Wording {
    response: "spire.api.server.entry.v1.BatchUpdateEntryResponse",
    result: |result| written("update the following entry", result),
    summary: |_, _| String::new(),
    failure: "failed to update one or more entries",
};

/// The output of `entry delete`.
pub(super) const DELETED: Wording<Deleted> = Wording {
    response: "spire.api.server.entry.v1.BatchDeleteEntryResponse",
    result: deleted,
    summary: deleted_summary,
    failure: "failed to delete one or more entries",
};

/// The first line of `entry show`.
pub(super) fn found(count: usize, paint: Paint) -> String {
    let found = format!("Found {}", text::count(count, "entry", "entries"));
    format!("{}\n", paint.apply(Tone::Strong, &found))
}

/// `doing` is the action in the text of a failure.
fn written(doing: &str, result: &Written) -> Batch {
    let mut batch = Batch::default();
    let entry = result.entry.as_ref();
    let entry = entry.map_or_else(String::new, |entry| entry_text(entry, Paint::Plain));
    match failed(result.status.as_ref()) {
        None => batch.out = entry,
        Some(status) => batch.fail(doing, &status, &entry),
    }
    batch
}

fn deleted(result: &Deleted) -> Batch {
    let mut batch = Batch::default();
    match failed(result.status.as_ref()) {
        None => batch.out = format!("Deleted entry with ID: {}\n", result.id),
        Some(status) => {
            batch.failed = true;
            batch.err = format!(
                "Failed to delete entry with ID {} (code: {}, msg: {:?})\n",
                result.id,
                text::code_name(status.code),
                status.message
            );
        }
    }
    batch
}

/// As with SPIRE, it has these empty lines and no newline at the end.
fn deleted_summary(successes: usize, failures: usize) -> String {
    match (successes, failures) {
        (0, 0) => "Deleted 0 entries successfully".to_owned(),
        (_, 0) => format!("\n\nDeleted {successes} entries successfully"),
        (0, _) => format!("\n\nFailed to delete {failures} entries"),
        _ => format!(
            "\n\n\n\nDeleted {successes} entries successfully, but failed to delete {failures} entries"
        ),
    }
}

/// One entry, followed by an empty line. Rare fields are shown only if they are set.
pub(super) fn entry_text(entry: &Entry, paint: Paint) -> String {
    let mut text = String::new();
    let mut line = |label: &str, value: &str| {
        let _ = writeln!(text, "{}{value}", paint.label(label, 24));
    };
    let ttl = |seconds: i32| match seconds {
        0 => "default".to_owned(),
        seconds => seconds.to_string(),
    };
    match entry.id.as_str() {
        "" => line("Entry ID", "(none)"),
        id => line("Entry ID", &printable(id)),
    }
    let spiffe_id = text::id(entry.spiffe_id.as_ref());
    line("SPIFFE ID", &paint.apply(Tone::Strong, &spiffe_id));
    line("Parent ID", &text::id(entry.parent_id.as_ref()));
    line("Revision", &entry.revision_number.to_string());
    if entry.downstream {
        line("Downstream", "true");
    }
    line("X509-SVID TTL", &ttl(entry.x509_svid_ttl));
    line("JWT-SVID TTL", &ttl(entry.jwt_svid_ttl));
    if entry.wit_svid_ttl != 0 {
        line("WIT-SVID TTL", &ttl(entry.wit_svid_ttl));
    }
    if entry.expires_at != 0 {
        line("Expiration time", &text::date(entry.expires_at));
    }
    for selector in &entry.selectors {
        line("Selector", &text::selector(selector));
    }
    for trust_domain in &entry.federates_with {
        match trust_domain.as_str() {
            ESTATE => line("FederatesWith", "the whole estate"),
            name => line("FederatesWith", &printable(name)),
        }
    }
    for name in &entry.dns_names {
        line("DNS name", &printable(name));
    }
    if let Some(values) = &entry.svid_values {
        for (label, list) in [
            ("IP address", &values.ip_addresses),
            ("Subject", &values.subject),
            ("Claim", &values.claims),
        ] {
            list.iter().for_each(|value| line(label, &printable(value)));
        }
    }
    if entry.admin {
        line("Admin", "true");
    }
    if entry.store_svid {
        line("StoreSvid", "true");
    }
    if !entry.hint.is_empty() {
        line("Hint", &printable(&entry.hint));
    }
    if let Some(attributes) = &entry.additional_attributes {
        if attributes.disable_x509_svid_prefetch {
            line("DisableX509SvidPrefetch", "true");
        }
        if attributes.jwt_svid_include_jti {
            line("JwtSvidIncludeJti", "true");
        }
    }
    text.push('\n');
    text
}

#[cfg(test)]
mod tests {
    use chancery_api::spire::api::types::entry::AdditionalAttributes;
    use chancery_api::spire::api::types::{Selector, Spiffeid, Status};

    use super::*;
    use chancery_admin_client::paint::strip;

    fn id(path: &str) -> Option<Spiffeid> {
        Some(Spiffeid {
            trust_domain: "example.org".into(),
            path: path.into(),
        })
    }

    fn plain() -> Entry {
        Entry {
            id: "web".into(),
            spiffe_id: id("/web"),
            parent_id: id("/node"),
            selectors: vec![Selector {
                r#type: "unix".into(),
                value: "uid:1000".into(),
            }],
            ..Entry::default()
        }
    }

    const PLAIN: &str = "\
Entry ID                : web
SPIFFE ID               : spiffe://example.org/web
Parent ID               : spiffe://example.org/node
Revision                : 0
X509-SVID TTL           : default
JWT-SVID TTL            : default
Selector                : unix:uid:1000

";

    fn status(code: i32, message: &str) -> Option<Status> {
        Some(Status {
            code,
            message: message.into(),
        })
    }

    #[test]
    fn found_entry_has_spire_s_lines() {
        assert_eq!(entry_text(&plain(), Paint::Plain), PLAIN);
        assert_eq!(found(1, Paint::Plain), "Found 1 entry\n");
        assert_eq!(found(0, Paint::Plain), "Found 0 entries\n");
    }

    #[test]
    fn found_colours_add_only_escape_sequences() {
        let painted = found(1, Paint::Colours) + &entry_text(&plain(), Paint::Colours);
        assert_eq!(strip(&painted), format!("Found 1 entry\n{PLAIN}"));
        let id = "\u{1b}[1mspiffe://example.org/web\u{1b}[0m\n";
        assert!(painted.contains(id), "{painted}");
    }

    #[test]
    fn entry_text_with_every_field_has_spire_s_lines() {
        let full = Entry {
            id: String::new(),
            x509_svid_ttl: 60,
            jwt_svid_ttl: 30,
            wit_svid_ttl: 90,
            federates_with: vec!["other.org".into(), ESTATE.into()],
            admin: true,
            downstream: true,
            expires_at: 1_552_410_266,
            dns_names: vec!["web".into(), "www".into()],
            revision_number: 3,
            store_svid: true,
            hint: "external".into(),
            additional_attributes: Some(AdditionalAttributes {
                disable_x509_svid_prefetch: true,
                jwt_svid_include_jti: true,
            }),
            ..plain()
        };
        let expected = "\
Entry ID                : (none)
SPIFFE ID               : spiffe://example.org/web
Parent ID               : spiffe://example.org/node
Revision                : 3
Downstream              : true
X509-SVID TTL           : 60
JWT-SVID TTL            : 30
WIT-SVID TTL            : 90
Expiration time         : 2019-03-12 17:04:26 +0000 UTC
Selector                : unix:uid:1000
FederatesWith           : other.org
FederatesWith           : the whole estate
DNS name                : web
DNS name                : www
Admin                   : true
StoreSvid               : true
Hint                    : external
DisableX509SvidPrefetch : true
JwtSvidIncludeJti       : true

";
        assert_eq!(entry_text(&full, Paint::Plain), expected);
        assert_eq!(strip(&entry_text(&full, Paint::Colours)), expected);
    }

    #[test]
    fn entry_text_escapes_control_characters() {
        let forged = Entry {
            hint: "a\nEntry ID : b".into(),
            selectors: vec![Selector {
                r#type: "unix".into(),
                value: "path:/\u{1b}[2J".into(),
            }],
            ..plain()
        };
        let text = entry_text(&forged, Paint::Plain);
        assert!(text.contains("Hint                    : a\\nEntry ID : b\n"));
        assert!(text.contains("Selector                : unix:path:/\\u{1b}[2J\n"));
    }

    #[test]
    fn written_failed_entry_goes_to_standard_error() {
        let of = |status| {
            let entry = Some(plain());
            (CREATED.result)(&Written { status, entry })
        };
        assert_eq!(of(status(0, "OK")).out, PLAIN);
        let expected = Batch {
            out: String::new(),
            err: format!(
                "Failed to create the following entry (code: AlreadyExists, msg: \"similar entry \
                 already exists\"):\n{PLAIN}"
            ),
            failed: true,
        };
        assert_eq!(of(status(6, "similar entry already exists")), expected);
        assert!(of(None).failed, "a missing status is a failure");
    }

    #[test]
    fn deleted_summary_counts_successes_and_failures() {
        assert_eq!(deleted_summary(0, 0), "Deleted 0 entries successfully");
        assert_eq!(deleted_summary(2, 0), "\n\nDeleted 2 entries successfully");
        assert_eq!(deleted_summary(0, 1), "\n\nFailed to delete 1 entries");
        assert_eq!(
            deleted_summary(1, 1),
            "\n\n\n\nDeleted 1 entries successfully, but failed to delete 1 entries"
        );
    }
}
