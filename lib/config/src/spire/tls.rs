//! `tls_config` and `require_pq_kem`, which both become `[tls]`.

use super::{Found, Section, Severity, Work};

/// The groups of `require_pq_kem`, without `SecP384r1MLKEM1024`, which rustls lacks.
pub const HYBRID_GROUPS: [&str; 2] = ["X25519MLKEM768", "SecP256r1MLKEM768"];
/// Go always allows these, because its list applies only to TLS 1.2.
#[rustfmt::skip]
const TLS13_SUITES: [&str; 3] = ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];

/// Converts the block `tls_config` of `parent`.
pub fn config(work: &mut Work, parent: &mut Section<'_>) {
    let Some(mut section) = work.section(parent, "tls_config") else {
        return;
    };
    if let Some((found, name)) = work.take_text(&mut section, "min_tls_version") {
        let version = name.replace("VersionTLS1", "1.");
        work.set(&found, "tls.min_version", version.into());
    }
    if let Some(found) = section.take("cipher_suites")
        && let Some(mut names) = work.read(Some(&found), Found::texts)
        && !names.is_empty()
    {
        names.retain(|name| !TLS13_SUITES.contains(&name.as_str()));
        names.extend(TLS13_SUITES.map(str::to_owned));
        work.set(&found, "tls.cipher_suites", names.into());
    }
    work.texts(&mut section, "curve_preferences", "tls.key_exchange_groups");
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
