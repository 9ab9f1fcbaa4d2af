//! `[upstream]`: the upstream CA that signs this cluster's authorities.

use std::path::{Path, PathBuf};

use chancery_base::secret_file::SecretFile;
use chancery_base::secrets;
use chancery_config::{ConfigFile, addresses, one_of, path, text};
use chancery_issuance::upstream::vault::VaultAuth;
use chancery_issuance::upstream::{
    DiskSettings, ParentIdentity, ParentSettings, Pkcs11Settings, Proof, Settings,
};
use chancery_plugin::{Kind, PluginConfig};
use chancery_transport::roots_file::{read_chain, read_roots};

use super::{Keys, Problem, Switch};

/// Reads the section. `keys` is `None` if that section has problems.
#[rustfmt::skip]
pub(super) fn read(file: &mut ConfigFile, keys: Option<&Keys>, plugins: &[PluginConfig]) -> Option<Settings> {
    let authority = file.or("upstream.authority", one_of(&["self", "disk", "pkcs11", "parent", "vault", "plugin", "manual"]), "\"self\"",
        "Upstream CA that signs this cluster's authorities ([upstream CAs](guides/company-pki.md)). `self`: none, each authority is a root. `disk`, `pkcs11`: an existing CA, with its key in a file or in the token of `keys.pkcs11`. `manual`: an [offline CA](guides/company-pki.md#an-offline-ca). `parent`: a parent cluster, Chancery or SPIRE. `vault`: Vault or OpenBao. `plugin`: an [UpstreamAuthority plugin](guides/plugins.md#upstreamauthority). Must be the same on every server.");
    let authority = Switch::new("upstream.authority", authority);
    let disk = disk(file, &authority);
    let token = token(file, &authority, keys);
    let parent = parent(file, &authority);
    let vault = super::vault::read(file, &authority);
    let roots = file.optional("upstream.manual.bundle_file_path", path(), "required with `upstream.authority = \"manual\"`",
        "File with the root certificates of the offline CA, for the trust bundle. Changes need no restart.");
    let roots = (authority.choice == "manual").then(|| authority.needs(file, "upstream.manual.bundle_file_path", "", roots));
    authority.refuse_unused(file);
    let plugin = authority.selects_plugin(file, plugins, Kind::UpstreamAuthority);
    disk.map(Settings::Disk)
        .or(token.map(Settings::Pkcs11))
        .or(parent.map(Settings::Parent))
        .or(vault.map(Settings::Vault))
        .or(roots.flatten().map(Settings::Manual))
        .or(plugin.then_some(Settings::Plugin))
}

#[rustfmt::skip]
fn disk(file: &mut ConfigFile, authority: &Switch) -> Option<DiskSettings> {
    let certificate = file.optional("upstream.disk.cert_file_path", path(), "required with `upstream.authority = \"disk\"`",
        "File with the CA's certificate and its intermediates: PEM, DER or PKCS#7. All files of `upstream.disk` and `upstream.pkcs11` are read at each use.");
    let key = file.optional("upstream.disk.key_file_path", path(), "required with `upstream.authority = \"disk\"`",
        "PEM file with the CA's private key.");
    let bundle = file.optional("upstream.disk.bundle_file_path", path(), "the CA's certificate, which must be self-signed",
        "PEM file with the root certificates for the trust bundle.");
    if authority.choice != "disk" {
        return None;
    }
    let certificate = authority.needs(file, "upstream.disk.cert_file_path", "", certificate);
    let key = authority.needs(file, "upstream.disk.key_file_path", "", key);
    Some(DiskSettings { certificate: certificate?, key: key?, bundle, key_may_be_open: false })
}

#[rustfmt::skip]
fn token(file: &mut ConfigFile, authority: &Switch, keys: Option<&Keys>) -> Option<Pkcs11Settings> {
    let certificate = file.optional("upstream.pkcs11.cert_file_path", path(), "required with `upstream.authority = \"pkcs11\"`",
        "File with the CA's certificate and its intermediates: PEM, DER or PKCS#7.");
    let key_label = file.optional("upstream.pkcs11.key_label", text(255), "this or `key_id` is required with `upstream.authority = \"pkcs11\"`",
        "`CKA_LABEL` of the CA's private key. Exactly one key must match the label and the ID, as far as they are set.");
    let key_id = file.optional("upstream.pkcs11.key_id", text(510), "this or `key_label` is required with `upstream.authority = \"pkcs11\"`",
        "`CKA_ID` of the CA's private key, in hexadecimal.");
    let bundle = file.optional("upstream.pkcs11.bundle_file_path", path(), "the CA's certificate, which must be self-signed",
        "PEM file with the root certificates for the trust bundle.");
    if authority.choice != "pkcs11" {
        return None;
    }
    if keys.is_some_and(|keys| !matches!(keys, Keys::Pkcs11(_))) {
        file.report("upstream.authority",
            "is \"pkcs11\", which uses the token of keys.pkcs11: set keys.backend = \"pkcs11\"");
    }
    let certificate = authority.needs(file, "upstream.pkcs11.cert_file_path", "", certificate);
    if key_id.is_none() {
        authority.needs(file, "upstream.pkcs11.key_label", " (or key_id)", key_label.as_ref());
    }
    let key_id = key_id.and_then(|id| {
        let id = hex::decode(id).map_err(|_| "must be CKA_ID in hexadecimal, like \"01ab\"");
        file.check("upstream.pkcs11.key_id", id)
    });
    Some(Pkcs11Settings { certificate: certificate?, key_label, key_id, bundle })
}

#[rustfmt::skip]
fn parent(file: &mut ConfigFile, authority: &Switch) -> Option<ParentSettings> {
    let servers = file.optional("upstream.parent.servers", addresses(16), "required with `upstream.authority = \"parent\"`",
        "Addresses of the parent's servers, as its agents use them. One name may resolve to several servers.");
    let name = file.optional("upstream.parent.name", text(64), "none",
        "Name of this cluster in the parent's list of downstream clusters.");
    let socket = file.optional("upstream.parent.workload_api_socket", path(), "this or `trust_bundle_path` is required with `upstream.authority = \"parent\"`",
        "Workload API socket of a local agent of the parent, which gives this server the X.509-SVID of a downstream entry.");
    let trust_bundle = file.optional("upstream.parent.trust_bundle_path", path(), "none: the server uses a local agent's SVID",
        "PEM file with the parent's root certificates, used to verify the first connection. With this key the server attests to the parent directly and needs no agent; the parent needs a downstream entry with the server's SPIFFE ID as parent ID.");
    let join_token = file.optional("upstream.parent.join_token_file", path(), "this or `x509pop` is required with `trust_bundle_path`",
        "File with a join token of the parent. Used once; you can delete it afterwards.");
    let x509pop = x509pop(file);
    if authority.choice != "parent" {
        return None;
    }
    let servers = servers.filter(|servers| !servers.is_empty());
    let servers = authority.needs(file, "upstream.parent.servers", "", servers);
    let direct = [
        ("upstream.parent.trust_bundle_path", trust_bundle.is_some()),
        ("upstream.parent.join_token_file", join_token.is_some()),
        ("upstream.parent.x509pop", x509pop.is_some()),
    ];
    let identity = match socket {
        Some(socket) => {
            for (key, _) in direct.iter().filter(|(_, set)| *set) {
                file.report(*key,
                    "cannot be combined with upstream.parent.workload_api_socket: the node either uses an agent's SVID \
                     or attests itself; remove one");
            }
            Some(ParentIdentity::Agent(socket))
        }
        None if direct.iter().any(|(_, set)| *set) => {
            let trust_bundle = authority.needs(file, "upstream.parent.trust_bundle_path", "", trust_bundle);
            let proof = proof(file, authority, join_token, x509pop);
            trust_bundle.zip(proof).map(|(trust_bundle, proof)| ParentIdentity::Direct { trust_bundle, proof })
        }
        None => {
            let or = " (or trust_bundle_path, with join_token_file or x509pop)";
            authority.needs(file, "upstream.parent.workload_api_socket", or, None)
        }
    };
    Some(ParentSettings {
        servers: servers?.iter().map(ToString::to_string).collect(),
        name: name.unwrap_or_default(),
        identity: identity?,
    })
}

/// Private key, certificate and intermediates, if the section is set.
#[rustfmt::skip]
fn x509pop(file: &mut ConfigFile) -> Option<[Option<PathBuf>; 3]> {
    let files = [
        file.optional("upstream.parent.x509pop.private_key_path", path(), "required if the section is set",
            "PEM file with the private key of the certificate with which this server attests to the parent."),
        file.optional("upstream.parent.x509pop.certificate_path", path(), "required if the section is set",
            "PEM file with that certificate."),
        file.optional("upstream.parent.x509pop.intermediates_path", path(), "none",
            "PEM file with the intermediate certificates between it and a root that the parent accepts for node attestation."),
    ];
    file.has_section("upstream.parent.x509pop").then_some(files)
}

fn proof(
    file: &mut ConfigFile,
    authority: &Switch,
    join_token: Option<PathBuf>,
    x509pop: Option<[Option<PathBuf>; 3]>,
) -> Option<Proof> {
    const JOIN_TOKEN: &str = "upstream.parent.join_token_file";
    match (join_token, x509pop) {
        (Some(_), Some(_)) => {
            let why = "cannot be combined with upstream.parent.x509pop; remove one";
            file.report(JOIN_TOKEN, why);
            None
        }
        (Some(path), None) => Some(Proof::JoinToken(path)),
        (None, Some([private_key, certificate, intermediates])) => {
            let key = "upstream.parent.x509pop.private_key_path";
            let private_key = authority.needs(file, key, "", private_key);
            let key = "upstream.parent.x509pop.certificate_path";
            let certificate = authority.needs(file, key, "", certificate);
            Some(Proof::X509Pop {
                private_key: private_key?,
                certificate: certificate?,
                intermediates,
            })
        }
        (None, None) => authority.needs(file, JOIN_TOKEN, " (or x509pop)", None),
    }
}

/// Problems of the files that the settings name.
pub(super) fn check_files(settings: &Settings) -> Vec<Problem> {
    let mut files = Files(Vec::new());
    match settings {
        Settings::Disk(disk) => {
            files.certificates("disk.cert_file_path", Some(&disk.certificate));
            files.secret(
                "disk.key_file_path",
                secrets::private_key(&disk.key).may_be_open(disk.key_may_be_open),
            );
            files.roots("disk.bundle_file_path", disk.bundle.as_deref());
        }
        Settings::Pkcs11(token) => {
            files.certificates("pkcs11.cert_file_path", Some(&token.certificate));
            files.roots("pkcs11.bundle_file_path", token.bundle.as_deref());
        }
        Settings::Vault(vault) => {
            files.roots("vault.ca_cert_path", vault.ca_certificates.as_deref());
            files.vault_auth(&vault.auth);
        }
        Settings::Manual(roots) => files.roots("manual.bundle_file_path", Some(roots)),
        Settings::Plugin => {}
        Settings::Parent(parent) => match &parent.identity {
            // The agent creates the socket, perhaps later.
            ParentIdentity::Agent(_) => {}
            ParentIdentity::Direct {
                trust_bundle,
                proof,
            } => {
                if !matches!(proof, Proof::Enrolment(_)) {
                    files.roots("parent.trust_bundle_path", Some(trust_bundle));
                }
                match proof {
                    // It was read with the configuration.
                    Proof::Enrolment(_) => {}
                    // Used once, so it may be deleted.
                    Proof::JoinToken(file) if !file.exists() => {}
                    Proof::JoinToken(file) => {
                        files.secret("parent.join_token_file", secrets::join_token(file));
                    }
                    Proof::X509Pop {
                        private_key,
                        certificate,
                        intermediates,
                    } => {
                        let key = secrets::private_key(private_key);
                        files.secret("parent.x509pop.private_key_path", key);
                        files.certificates("parent.x509pop.certificate_path", Some(certificate));
                        files.certificates(
                            "parent.x509pop.intermediates_path",
                            intermediates.as_deref(),
                        );
                    }
                }
            }
        },
    }
    files.0
}

/// Problems of files, with the keys that name them.
struct Files(Vec<Problem>);

impl Files {
    fn vault_auth(&mut self, auth: &VaultAuth) {
        match auth {
            VaultAuth::Token(file) => {
                self.secret("vault.token_auth.token_file", secrets::join_token(file));
            }
            VaultAuth::AppRole { secret_id, .. } => {
                let key = "vault.approle_auth.approle_secret_id_file";
                self.secret(key, secrets::join_token(secret_id));
            }
            VaultAuth::Certificate {
                certificate, key, ..
            } => {
                self.certificates("vault.cert_auth.client_cert_path", Some(certificate));
                self.secret("vault.cert_auth.client_key_path", secrets::private_key(key));
            }
            VaultAuth::Kubernetes { token, .. } => {
                if let Err(error) = secrets::service_account_token(token) {
                    self.report("vault.k8s_auth.token_path", error.to_string());
                }
            }
        }
    }

    fn certificates(&mut self, key: &str, path: Option<&Path>) {
        if let Some(path) = path
            && let Err(error) = read_chain(path)
        {
            self.report(key, format!("{} {error}", path.display()));
        }
    }

    fn roots(&mut self, key: &str, path: Option<&Path>) {
        if let Some(path) = path
            && let Err(error) = read_roots(path)
        {
            self.report(key, format!("{} {error}", path.display()));
        }
    }

    fn secret(&mut self, key: &str, file: SecretFile<'_>) {
        if let Err(error) = file.read() {
            self.report(key, error.to_string());
        }
    }

    fn report(&mut self, key: &str, why: String) {
        self.0.push(Problem::new(format!("upstream.{key}"), why));
    }
}
