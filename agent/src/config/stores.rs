//! `[svid_store]`.

use chancery_config::{ConfigFile, absolute_path, integer, other};
use toml::Value;
use url::{Host, Url};

use super::read::text;
use crate::svid_store::{FileStore, K8sSecretSettings, StoreSettings, VaultStore};

#[rustfmt::skip]
pub(super) fn stores(file: &mut ConfigFile) -> StoreSettings {
    let directory = file.optional("svid_store.file.directory", absolute_path(), "none",
        "Folder of the [SVID store](guides/agent/files.md#svid-stores) `file`.");
    if file.has_section("svid_store.file") {
        file.needed("svid_store.file.directory", directory.as_ref(), "is required");
    }
    let kubeconfig = file.optional("svid_store.k8s_secret.kube_config_file", absolute_path(), "the pod's service account",
        "Credentials for the API server. The section `[svid_store.k8s_secret]` enables that store.");
    StoreSettings {
        file: directory.map(|directory| FileStore { directory }),
        k8s_secret: file.has_section("svid_store.k8s_secret").then_some(K8sSecretSettings { kubeconfig }),
        vault_kv: vault(file),
    }
}

#[rustfmt::skip]
fn vault(file: &mut ConfigFile) -> Option<VaultStore> {
    let path = || other("path in Vault", |value| Ok(VaultStore::parse_path(text(value)?.trim_matches('/'))?));
    let address = file.optional("svid_store.vault_kv.address", other("`https` URL; `http` on loopback", address), "none",
        "Vault or OpenBao server of the store `vault_kv`.");
    let token_file = file.optional("svid_store.vault_kv.token_file", absolute_path(), "required with `address`",
        "File with its token. Read for each request.");
    let ca_file = file.optional("svid_store.vault_kv.ca_cert_path", absolute_path(), "the CAs of this host",
        "CA certificates of the server.");
    let namespace = file.optional("svid_store.vault_kv.namespace", path(), "none",
        "Its namespace.");
    let mount = file.or("svid_store.vault_kv.mount", path(), "\"secret\"",
        "Mount point of the key-value engine.");
    let version = file.or("svid_store.vault_kv.version", integer(1, 2), "2",
        "Version of that engine.");
    let prefix = file.or("svid_store.vault_kv.prefix", path(), "\"svids\"",
        "The agent writes and deletes secrets only below this path.");
    if !file.has_section("svid_store.vault_kv") {
        return None;
    }
    let address = file.needed("svid_store.vault_kv.address", address, "is required");
    let token_file = file.needed("svid_store.vault_kv.token_file", token_file, "is required");
    Some(VaultStore { address: address?, token_file: token_file?, ca_file, namespace, mount, prefix, version })
}

fn address(value: Value) -> Result<Url, String> {
    let url = Url::parse(&text(value)?).ok().filter(|url| {
        let is_local = match url.host() {
            Some(Host::Ipv4(ip)) => ip.is_loopback(),
            Some(Host::Ipv6(ip)) => ip.is_loopback(),
            host => host == Some(Host::Domain("localhost")),
        };
        let is_safe = url.scheme() == "https" || url.scheme() == "http" && is_local;
        is_safe && url.as_str() == format!("{}/", url.origin().ascii_serialization())
    });
    url.ok_or_else(|| "must be https://HOST:PORT; http only for a loopback address".into())
}
