//! `tls_config` and `require_pq_kem`, which both become `[tls]`.

use super::{Found, Section, Severity, Work};

/// The groups of `require_pq_kem`, without `SecP384r1MLKEM1024`, which rustls lacks.
pub const HYBRID_GROUPS: [&str; 2] = ["X25519MLKEM768", "SecP256r1MLKEM768"];
/// Go always allows these, because its list applies only to TLS 1.2.
#[rustfmt::skip]
const TLS13_SUITES: [&str; 3] = ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];
/// The groups that Go has, by their numbers in IANA's registry.
#[rustfmt::skip]
const GROUP_NUMBERS: [(u16, &str); 7] = [
    (23, "secp256r1"), (24, "secp384r1"), (25, "secp521r1"), (29, "X25519"),
    (4587, "SecP256r1MLKEM768"), (4588, "X25519MLKEM768"), (4589, "SecP384r1MLKEM1024"),
];

/// Converts the block `tls_config` of `parent`.
pub fn config(work: &mut Work, parent: &mut Section<'_>) {
    let Some(mut section) = work.section(parent, "tls_config") else {
        return;
    };
    if let Some((found, name)) = work.take_text(&mut section, "min_tls_version") {
        let version = name.replace("VersionTLS1", "1.");
        work.set(&found, "tls.min_version", version.into());
    }
    if let Some((found, mut names)) = list(work, &mut section, "cipher_suites") {
        names.retain(|name| !TLS13_SUITES.contains(&name.as_str()));
        names.extend(TLS13_SUITES.map(str::to_owned));
        work.set(&found, "tls.cipher_suites", names.into());
    }
    if let Some((found, groups)) = list(work, &mut section, "curve_preferences") {
        let names = Vec::from_iter(groups.iter().map(|group| group_name(group)));
        work.set(&found, "tls.key_exchange_groups", names.into());
    }
    let why = "carried over as [tls], which also applies to calls to servers and parents";
    work.add(Severity::Warning, section.line, &section.path, why);
    work.refuse_unknown(&section);
}

/// Converts `require_pq_kem`. Call it after [`config`], which it overrides.
pub fn require_pq_kem(work: &mut Work, experimental: &mut Section<'_>) {
    if let Some(found) = experimental.take("require_pq_kem")
        && work.read(Some(&found), Found::boolean) == Some(true)
    {
        let groups = HYBRID_GROUPS.to_vec();
        work.set(&found, "tls.min_version", "1.3".into());
        work.set(&found, "tls.key_exchange_groups", groups.into());
        let why = "carried over as [tls], which does not apply to fetches of bundles over HTTPS";
        work.add_on(Severity::Info, &found, why);
    }
}

/// The items of a list without the spaces around them. Empty items do not count, and an empty list is the default.
fn list<'a>(
    work: &mut Work,
    section: &mut Section<'a>,
    key: &str,
) -> Option<(Found<'a>, Vec<String>)> {
    let found = section.take(key)?;
    let items = work.read(Some(&found), Found::texts)?;
    let items = items.iter().map(|item| item.trim().to_owned());
    let items = Vec::from_iter(items.filter(|item| !item.is_empty()));
    (!items.is_empty()).then_some((found, items))
}

/// SPIRE accepts the number of a group in place of its name.
fn group_name(group: &str) -> &str {
    let known = GROUP_NUMBERS
        .iter()
        .find(|(number, _)| group.parse() == Ok(*number));
    known.map_or(group, |(_, name)| name)
}
