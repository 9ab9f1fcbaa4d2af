//! `[metrics.tls]` of the server and the agent, with SPIRE's keys.

use std::path::PathBuf;
use std::time::Duration;

use chancery_config::{ConfigFile, Type, boolean, texts};
use chancery_identity::id::SpiffeId;

use crate::files::CertificateFiles;

/// How often the files are read.
pub(crate) const INTERVAL: Duration = Duration::from_secs(5);

/// The checked table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetricsTlsSettings {
    /// `None`: the program's own SVID.
    pub(crate) files: Option<CertificateFiles>,
    pub(crate) client_ca_file: Option<PathBuf>,
    pub(crate) authorized_ids: Vec<SpiffeId>,
}

impl MetricsTlsSettings {
    /// Declares and reads the keys; `None` without the table. Opens no file.
    #[rustfmt::skip]
    pub fn read(file: &mut ConfigFile, path: fn() -> Type<PathBuf>, has_address: bool) -> Option<Self> {
        let certificate = file.optional("metrics.tls.cert_file", path(), "none",
            "PEM file with the certificate chain for [metrics over TLS](guides/monitoring.md#metrics-over-tls). All three files are read again every 5 s.");
        let key = file.optional("metrics.tls.key_file", path(), "required with `cert_file`",
            "PEM file with the private key of `cert_file`.");
        let client_ca_file = file.optional("metrics.tls.client_ca_file", path(), "none",
            "PEM file with CA certificates. Only clients with a certificate from one of them can read metrics.");
        let uses_svid = file.optional("metrics.tls.use_spire_svid", boolean(), "`false`",
            "Presents this program's own X.509-SVID instead of `cert_file`. There are no metrics while it has none.").unwrap_or(false);
        let ids_key = "metrics.tls.authorized_spiffe_ids";
        let ids: Option<Vec<String>> = file.optional(ids_key, texts(100), "none",
            "Only clients with an X.509-SVID for one of these IDs can read metrics. Without this key and without `client_ca_file`, every client can.");
        if !file.has_section("metrics.tls") {
            return None;
        }
        file.needed("metrics.address", has_address.then_some(()), "is required with [metrics.tls]");
        for (name, value) in [("metrics.tls.cert_file", &certificate), ("metrics.tls.key_file", &key)] {
            if !uses_svid {
                file.needed(name, value.as_ref(), "is required unless use_spire_svid is true");
            } else if value.is_some() {
                file.report(name, "cannot be combined with use_spire_svid; remove one of them");
            }
        }
        if client_ca_file.is_none() && ids.as_ref().is_some_and(Vec::is_empty) {
            file.report(ids_key, "is empty; add an ID, or remove the key to let every client read metrics");
        }
        let ids = ids.unwrap_or_default();
        if client_ca_file.is_some() && !ids.is_empty() {
            file.report(ids_key, "cannot be combined with client_ca_file; remove one of them");
        }
        let parse = |id: &String| file.check(ids_key, SpiffeId::parse(id).map_err(|e| format!("{id:?}: {e}")));
        Some(Self {
            files: certificate.zip(key).map(|(certificate, key)| CertificateFiles { certificate, key, interval: INTERVAL }),
            client_ca_file,
            authorized_ids: ids.iter().filter_map(parse).collect(),
        })
    }
}
