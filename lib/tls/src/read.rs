//! Reads `[tls]` and `[tls.web]`.

use std::fmt::Debug;

use chancery_config::{ConfigFile, Problem, one_of, texts};
use rustls::NamedGroup::{self, X25519, X25519MLKEM768, secp256r1, secp256r1MLKEM768, secp384r1};
use rustls::SupportedCipherSuite;

use crate::{Policy, default_provider};

/// The groups that a list can allow.
#[rustfmt::skip]
pub(crate) const GROUPS: [NamedGroup; 5] = [X25519MLKEM768, secp256r1MLKEM768, X25519, secp256r1, secp384r1];

/// How the names of real groups begin that a list cannot allow.
#[rustfmt::skip]
const OTHER_GROUPS: [&str; 10] = ["secp384r1mlkem1024", "secp521r1", "p-521", "p521", "curvep521", "x448", "x25519kyber", "mlkem", "ffdhe", "brainpool"];

#[rustfmt::skip]
impl Policy {
    /// Reads `[tls]`.
    pub fn read(file: &mut ConfigFile) -> Self {
        let version = file.or("tls.min_version", one_of(&["1.2", "1.3"]), "\"1.2\"",
            "Lowest [TLS version](guides/settings.md#tls) of all listeners, and of calls to peers, servers and parents.");
        let suites = file.optional("tls.cipher_suites", texts(64), "all",
            "Allowed [cipher suites](guides/settings.md#tls) of these connections. At least one must be for TLS 1.3.");
        let groups = file.optional("tls.key_exchange_groups", texts(64), "all; listeners omit `SecP256r1MLKEM768`",
            "Allowed [key exchange groups](guides/settings.md#tls) of these connections.");
        Self::default().overridden(file, "tls", Some(version), suites, groups)
    }

    /// Reads `[tls.web]`, whose keys override this policy.
    #[must_use]
    pub fn read_web(&self, file: &mut ConfigFile) -> Self {
        let version = file.optional("tls.web.min_version", one_of(&["1.2", "1.3"]), "`tls.min_version`",
            "Lowest TLS version of the [OIDC listener and the bundle endpoint](guides/settings.md#public-endpoints).");
        let suites = file.optional("tls.web.cipher_suites", texts(64), "`tls.cipher_suites`",
            "Allowed cipher suites of these two listeners.");
        let groups = file.optional("tls.web.key_exchange_groups", texts(64), "`tls.key_exchange_groups`",
            "Allowed key exchange groups of these two listeners.");
        Self { warnings: Vec::new(), ..self.clone() }.overridden(file, "tls.web", version, suites, groups)
    }
}

impl Policy {
    fn overridden(
        mut self,
        file: &mut ConfigFile,
        table: &str,
        version: Option<String>,
        suites: Option<Vec<String>>,
        groups: Option<Vec<String>>,
    ) -> Self {
        self.requires_tls13 = version.map_or(self.requires_tls13, |version| version == "1.3");
        if let Some(names) = suites {
            let path = format!("{table}.cipher_suites");
            let suites = self.select(&path, &names, &default_provider().cipher_suites);
            if suites.iter().all(|suite| suite.tls13().is_none()) {
                let why = "has no cipher suite of TLS 1.3; add one, such as TLS_AES_256_GCM_SHA384";
                file.report(path, why);
            }
            self.suites = Some(suites.iter().map(SupportedCipherSuite::suite).collect());
        }
        if let Some(names) = groups {
            let path = format!("{table}.key_exchange_groups");
            let groups = self.select(&path, &names, &GROUPS);
            if let Some(name) = names.iter().find(|name| !is_group(name)) {
                file.report(
                    path,
                    format!("{name:?} is not a known group; use one of {GROUPS:?}"),
                );
            } else if groups.is_empty() {
                let why = format!("has no supported group; add one of {GROUPS:?}");
                file.report(path, why);
            } else if groups.iter().all(|group| *group == secp256r1MLKEM768) {
                let why = "has no default group, so connections with older versions, most other \
                           programs, and servers without this group fail; add X25519MLKEM768";
                self.warnings.push(Problem::new(path, why));
            }
            self.groups = Some(groups);
        }
        self
    }

    /// The named items of `known`. A company's list may have others; skipping them only allows less.
    fn select<T: Copy + Debug>(&mut self, path: &str, names: &[String], known: &[T]) -> Vec<T> {
        let find = |name: &String| {
            let is_named = |item: &&T| normalized(&format!("{item:?}")) == normalized(name);
            known.iter().find(is_named).copied()
        };
        for name in names.iter().filter(|name| find(name).is_none()) {
            let why = format!(
                "{name:?} is not supported and is skipped; see docs/guides/settings.md#tls"
            );
            self.warnings.push(Problem::new(path, why));
        }
        names.iter().filter_map(find).collect()
    }
}

/// A typo must not be skipped, because it could leave only groups that are not post-quantum.
fn is_group(name: &str) -> bool {
    let name = normalized(name);
    GROUPS
        .iter()
        .any(|group| normalized(&format!("{group:?}")) == name)
        || OTHER_GROUPS.iter().any(|start| name.starts_with(start))
}

/// One spelling for the names of IANA, Go and rustls.
fn normalized(name: &str) -> String {
    match name.to_ascii_lowercase().as_str() {
        "p-256" | "p256" | "curvep256" => "secp256r1".to_owned(),
        "p-384" | "p384" | "curvep384" => "secp384r1".to_owned(),
        name if name.ends_with("poly1305") => format!("{name}_sha256"),
        name => name.replace("tls13_", "tls_"),
    }
}
