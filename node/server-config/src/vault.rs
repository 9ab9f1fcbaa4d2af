//! `[upstream.vault]`: the PKI secrets engine of Vault or OpenBao. The keys have SPIRE's names.

use chancery_config::{ConfigFile, path, text};
use chancery_issuance::upstream::vault::{
    VaultAddress, VaultAuth, VaultSettings, check_mount_point,
};

use super::Switch;

/// The sections of the auth methods.
const METHODS: [&str; 4] = [
    "upstream.vault.token_auth",
    "upstream.vault.approle_auth",
    "upstream.vault.cert_auth",
    "upstream.vault.k8s_auth",
];

#[rustfmt::skip]
pub(super) fn read(file: &mut ConfigFile, authority: &Switch) -> Option<VaultSettings> {
    const ADDRESS: &str = "upstream.vault.vault_addr";
    let address = file.optional(ADDRESS, text(2_048), "required with `upstream.authority = \"vault\"`",
        "URL of the [Vault or OpenBao server](guides/company-pki.md#vault-or-openbao-as-upstream). `http` is allowed only with a loopback address.");
    let namespace = file.optional("upstream.vault.namespace", text(255), "none",
        "Namespace of the PKI engine and the auth method.");
    let pki = file.or("upstream.vault.pki_mount_point", text(255), "\"pki\"",
        "Path of the PKI secrets engine.");
    let ca_certificates = file.optional("upstream.vault.ca_cert_path", path(), "this machine's CA certificates",
        "PEM file with the CA certificates that verify the server.");
    let methods = [token(file), approle(file, authority), certificate(file, authority), kubernetes(file, authority)];
    if authority.choice != "vault" {
        return None;
    }
    let address: Option<String> = authority.needs(file, ADDRESS, "", address);
    let address = address.and_then(|address| file.check(ADDRESS, VaultAddress::parse(&address)));
    let namespace = namespace.and_then(|name: String| file.check("upstream.vault.namespace", check_mount_point(&name)));
    let pki_mount_point = file.check("upstream.vault.pki_mount_point", check_mount_point(&pki));
    match METHODS.iter().filter(|method| file.has_section(method)).collect::<Vec<_>>()[..] {
        [] => authority.needs(file, "upstream.vault.token_auth.token_file", " (or approle_auth, cert_auth or k8s_auth)", None)?,
        [method] if *method == METHODS[0] => {
            authority.needs(file, "upstream.vault.token_auth.token_file", "", methods[0].as_ref());
        }
        [_] => {}
        [first, second, ..] => file.report(*second, format!("cannot be combined with {first}; remove one")),
    }
    let (address, auth) = (address?, methods.into_iter().flatten().next()?);
    if matches!(auth, VaultAuth::Certificate { .. }) && !address.has_tls() {
        file.report(ADDRESS, "must use https, because cert_auth needs TLS");
    }
    Some(VaultSettings { address, namespace, pki_mount_point: pki_mount_point?, ca_certificates, auth })
}

#[rustfmt::skip]
fn token(file: &mut ConfigFile) -> Option<VaultAuth> {
    let token = file.optional("upstream.vault.token_auth.token_file", path(), "one auth method is required with `upstream.authority = \"vault\"`",
        "File with a Vault token. The server renews the token if it is renewable. All files of `upstream.vault` are read at each use.");
    token.map(VaultAuth::Token)
}

#[rustfmt::skip]
fn approle(file: &mut ConfigFile, authority: &Switch) -> Option<VaultAuth> {
    const MOUNT: &str = "upstream.vault.approle_auth.approle_auth_mount_point";
    const ROLE: &str = "upstream.vault.approle_auth.approle_id";
    const SECRET: &str = "upstream.vault.approle_auth.approle_secret_id_file";
    let mount_point = file.or(MOUNT, text(255), "\"approle\"", "Path of the AppRole auth method.");
    let role_id = file.optional(ROLE, text(255), "required if the section is set", "RoleID of the AppRole.");
    let secret_id = file.optional(SECRET, path(), "required if the section is set", "File with a SecretID of the AppRole.");
    if authority.choice != "vault" || !file.has_section(METHODS[1]) {
        return None;
    }
    let mount_point = file.check(MOUNT, check_mount_point(&mount_point));
    let (role_id, secret_id) = (authority.needs(file, ROLE, "", role_id), authority.needs(file, SECRET, "", secret_id));
    Some(VaultAuth::AppRole { mount_point: mount_point?, role_id: role_id?, secret_id: secret_id? })
}

#[rustfmt::skip]
fn certificate(file: &mut ConfigFile, authority: &Switch) -> Option<VaultAuth> {
    const MOUNT: &str = "upstream.vault.cert_auth.cert_auth_mount_point";
    const CERTIFICATE: &str = "upstream.vault.cert_auth.client_cert_path";
    const KEY: &str = "upstream.vault.cert_auth.client_key_path";
    let mount_point = file.or(MOUNT, text(255), "\"cert\"", "Path of the TLS certificate auth method.");
    let role = file.optional("upstream.vault.cert_auth.cert_auth_role_name", text(255), "Vault tries every role", "Role to log in with.");
    let certificate = file.optional(CERTIFICATE, path(), "required if the section is set", "PEM file with the client certificate, followed by its intermediates.");
    let key = file.optional(KEY, path(), "required if the section is set", "PEM file with its private key.");
    if authority.choice != "vault" || !file.has_section(METHODS[2]) {
        return None;
    }
    let mount_point = file.check(MOUNT, check_mount_point(&mount_point));
    let (certificate, key) = (authority.needs(file, CERTIFICATE, "", certificate), authority.needs(file, KEY, "", key));
    Some(VaultAuth::Certificate { mount_point: mount_point?, role, certificate: certificate?, key: key? })
}

#[rustfmt::skip]
fn kubernetes(file: &mut ConfigFile, authority: &Switch) -> Option<VaultAuth> {
    const MOUNT: &str = "upstream.vault.k8s_auth.k8s_auth_mount_point";
    const ROLE: &str = "upstream.vault.k8s_auth.k8s_auth_role_name";
    const TOKEN: &str = "upstream.vault.k8s_auth.token_path";
    let mount_point = file.or(MOUNT, text(255), "\"kubernetes\"", "Path of the Kubernetes auth method. The JWT auth method works too.");
    let role = file.optional(ROLE, text(255), "required if the section is set", "Role to log in with.");
    let token = file.optional(TOKEN, path(), "required if the section is set", "File with the token of the pod's service account.");
    if authority.choice != "vault" || !file.has_section(METHODS[3]) {
        return None;
    }
    let mount_point = file.check(MOUNT, check_mount_point(&mount_point));
    let (role, token) = (authority.needs(file, ROLE, "", role), authority.needs(file, TOKEN, "", token));
    Some(VaultAuth::Kubernetes { mount_point: mount_point?, role: role?, token: token? })
}
