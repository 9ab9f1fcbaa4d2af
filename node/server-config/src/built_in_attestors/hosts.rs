//! `[node_attestors.tpm_devid]`, `[node_attestors.sshpop]` and `[node_attestors.http_challenge]`.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use chancery_attest::http_challenge::{FIRST_USER_PORT, Pattern, Settings};
use chancery_attest::sshpop::PublicKey;
use chancery_conditions::catalogue::server::SSH_AUTHORITY_IGNORED;
use chancery_config::{ConfigFile, boolean, integer, path, read_text, text, texts};
use chancery_template::{AgentPath, Method};

use super::{agent_path, or};
use crate::Defaults;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SshPop {
    authorities: Vec<Line>,
    authorities_path: Option<PathBuf>,
    pub(super) canonical_domain: Option<String>,
    pub(super) agent_path: AgentPath,
}

/// Where a key is listed, and the key unless it is ignored.
type Line = (String, Option<PublicKey>);

impl SshPop {
    /// The CAs of the configuration and of the file. Each ignored line raises a condition.
    pub(super) fn authorities(&self) -> Result<Vec<PublicKey>, String> {
        let mut lines = self.authorities.clone();
        if let Some(path) = &self.authorities_path {
            let read = read_authorities(path);
            lines.extend(read.map_err(|why| format!("{}: {why}", path.display()))?);
        }
        for (place, _) in lines.iter().filter(|(_, key)| key.is_none()) {
            let cause = format!("sshpop ignores {place}: it is not a CA for every host");
            tracing::warn!("{cause}");
            SSH_AUTHORITY_IGNORED.raise(place, cause);
        }
        Ok(lines.into_iter().filter_map(|(_, key)| key).collect())
    }
}

fn read_authorities(path: &Path) -> Result<Vec<Line>, String> {
    let text = read_text(path)?;
    if std::fs::metadata(path).is_ok_and(|file| file.mode() & 0o022 != 0) {
        return Err("other users can change it; run `chmod go-w` on it".into());
    }
    let lines = (1..).zip(text.lines().map(str::trim));
    let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let keys = lines.map(|(number, line)| {
        let key = PublicKey::authority_from_line(line);
        let key = key.map_err(|why| format!("line {number}: {why}"))?;
        Ok((format!("line {number} of {}", path.display()), key))
    });
    let keys: Vec<_> = keys.collect::<Result<_, String>>()?;
    if keys.is_empty() {
        Err("has no public key".into())
    } else {
        Ok(keys)
    }
}

#[rustfmt::skip]
pub(super) fn tpm_devid(file: &mut ConfigFile) -> Option<(PathBuf, PathBuf)> {
    const REQUIRED: &str = "required for [`tpm_devid`](reference/node-attestation.md#tpm_devid)";
    let devid = file.optional("node_attestors.tpm_devid.devid_ca_path", path(), REQUIRED,
        "PEM file with the roots of DevID certificates. Read when the server starts.");
    let endorsement = file.optional("node_attestors.tpm_devid.endorsement_ca_path", path(), REQUIRED,
        "PEM file with the manufacturers' CAs that sign endorsement certificates directly. Read when the server starts.");
    if !file.has_section("node_attestors.tpm_devid") {
        return None;
    }
    let devid = file.needed("node_attestors.tpm_devid.devid_ca_path", devid, "is required");
    devid.zip(file.needed("node_attestors.tpm_devid.endorsement_ca_path", endorsement, "is required"))
}

#[rustfmt::skip]
pub(super) fn sshpop(file: &mut ConfigFile) -> Option<SshPop> {
    const AUTHORITIES: &str = "node_attestors.sshpop.cert_authorities";
    let lines: Vec<String> = or(file, AUTHORITIES, || texts(256), "`[]`",
        "Public keys of the CAs that sign host certificates, each as in its `.pub` file. [`sshpop`](reference/node-attestation.md#sshpop) needs this or the next key.");
    let authorities_path = file.optional("node_attestors.sshpop.cert_authorities_path", path(), "none",
        "File with one such key on each line. Read when the server starts.");
    let canonical_domain = file.optional("node_attestors.sshpop.canonical_domain", text(253), "none",
        "The first principal of a certificate must be in this domain. `.Hostname` omits the domain.");
    let agent_path = agent_path(file, "node_attestors.sshpop.agent_path_template", Method::SshPop,
        "`\"/{{ .PluginName }}/{{ .Fingerprint }}\"`");
    if !file.has_section("node_attestors.sshpop") {
        return None;
    }
    if lines.is_empty() && authorities_path.is_none() {
        file.report(AUTHORITIES, "this or cert_authorities_path is required");
    }
    let keys = (1..).zip(&lines).map(|(number, line)| {
        let key = PublicKey::authority_from_line(line).map_err(|why| format!("key {number}: {why}"))?;
        Ok((format!("key {number} of {AUTHORITIES}"), key))
    });
    let authorities = file.check(AUTHORITIES, keys.collect::<Result<_, String>>())?;
    Some(SshPop { authorities, authorities_path, canonical_domain, agent_path: agent_path? })
}

#[rustfmt::skip]
pub(super) fn http_challenge(file: &mut ConfigFile, defaults: Defaults) -> Option<Settings> {
    const PATTERNS: &str = "node_attestors.http_challenge.allowed_dns_patterns";
    let patterns: Vec<String> = file.optional(PATTERNS, texts(256), "required for [`http_challenge`](reference/node-attestation.md#http_challenge) ([defaults](reference/configuration.md#defaults))",
        "Regular expressions, of which a host name must match one; anchor them with `^` and `$`. `\"*\"` matches any name.").unwrap_or_default();
    let required_port: Option<u16> = file.optional("node_attestors.http_challenge.required_port", integer(1, 65_535), "any port",
        "The only port that agents may name.");
    let allow_non_root_ports = file.optional("node_attestors.http_challenge.allow_non_root_ports", boolean(), "`false`, unless `required_port` is such a port ([defaults](reference/configuration.md#defaults))",
        "Whether agents may name ports from 1024, on which any user of a host can listen.");
    let tofu: bool = or(file, "node_attestors.http_challenge.tofu", boolean, "`true`",
        "Whether a host name attests [only once](reference/node-attestation.md#trust-on-first-use). `false` needs ports below 1024.");
    if !file.has_section("node_attestors.http_challenge") {
        return None;
    }
    let requires_user_port = required_port.is_some_and(|port| port >= FIRST_USER_PORT);
    let allow_non_root_ports = allow_non_root_ports.unwrap_or(requires_user_port || defaults.allows_non_root_ports());
    if !tofu && required_port.map_or(allow_non_root_ports, |port| port >= FIRST_USER_PORT) {
        file.report("node_attestors.http_challenge.tofu", "you can not turn off trust on first use (TOFU) when non-root ports are allowed");
    }
    let allowed_dns_patterns = file.check(PATTERNS, patterns.iter().map(|text| Pattern::parse(text)).collect::<Result<_, _>>())?;
    Some(Settings { allowed_dns_patterns, required_port, allow_non_root_ports, tofu })
}
