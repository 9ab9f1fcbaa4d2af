//! The server that a migration moves away from: at its admin socket, or at its API port.

use std::path::{Path, PathBuf};

use chancery_admin_client::channel::Channel;
use chancery_admin_client::contexts::Context;
use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::network::{Credentials, Network};
use chancery_admin_client::target::Scope;
use chancery_admin_client::{connect, input};
use chancery_client::tls::{ClientIdentity, Trust};
use chancery_config::HostPort;
use chancery_identity::id::SpiffeId;
use chancery_identity::{bundle, pem};
use clap::Args;
use zeroize::Zeroizing;

/// The flags that choose the source.
#[derive(Debug, Args)]
pub(super) struct Source {
    /// Admin socket of the server to move away from, SPIRE or Chancery
    #[arg(
        long = "from-socket",
        value_name = "PATH",
        required_unless_present = "from_server",
        conflicts_with_all = ["from_server", "from_svid"]
    )]
    from_socket: Option<PathBuf>,
    /// API address of that server, instead of its admin socket
    #[arg(long = "from-server", value_name = "HOST:PORT", requires = "from_svid")]
    from_server: Option<HostPort>,
    /// Output of that server's `x509 mint` for the SPIFFE ID of an entry with -admin; - reads
    /// standard input
    #[arg(long = "from-svid", value_name = "FILE")]
    from_svid: Option<String>,
}

impl Source {
    /// The admin socket; `None` over the network.
    pub(super) fn socket(&self) -> Option<&Path> {
        self.from_socket.as_deref()
    }

    /// Connects to the server.
    pub(super) async fn connect(&self, host: &mut Host<'_>) -> Result<Channel, CliError> {
        if let Some(socket) = &self.from_socket {
            return connect::connect(socket).await;
        }
        let (Some(server), Some(path)) = (&self.from_server, &self.from_svid) else {
            return Err(CliError::Flags("--from-server needs --from-svid"));
        };
        let file = Zeroizing::new(input::file_or_standard_input(path, host)?);
        let credentials = read_minted(&file).map_err(|why| {
            CliError::Message(format!(
                "--from-svid {path}: {why}; pass the output of `x509 mint` without -write or -output"
            ))
        })?;
        let context = Context {
            servers: vec![server.to_string()],
            ..Context::default()
        };
        let network = Network::new(context, credentials, Scope::Cluster, true);
        network.connect().await?;
        Ok(Channel::of_network(network))
    }
}

/// Reads what `x509 mint` prints: the certificate chain, the private key, and then the roots.
fn read_minted(file: &[u8]) -> Result<Credentials, String> {
    let (mut chain, mut key, mut roots) = (Vec::new(), None, Vec::new());
    for block in pem::blocks(file).map_err(|error| error.to_string())? {
        let der = block.decode().map_err(|error| error.to_string())?.to_vec();
        match (block.label(), key.is_some()) {
            ("CERTIFICATE", false) => chain.push(der),
            ("CERTIFICATE", true) => roots.push(der),
            ("PRIVATE KEY", false) => key = Some(der),
            (label, _) => return Err(format!("unexpected {label:?} in line {}", block.line())),
        }
    }
    let leaf = chain.first().ok_or("it has no X.509-SVID")?;
    let id = bundle::uri(leaf).and_then(|uri| SpiffeId::parse(&uri).ok());
    let id = id.ok_or("its first certificate has no SPIFFE ID")?;
    let key = key.ok_or("it has no private key")?;
    if roots.is_empty() {
        return Err("it has no root certificate after the private key".to_owned());
    }
    Ok(Credentials::Svid {
        identity: ClientIdentity { chain, key },
        trust: Trust {
            trust_domain: id.trust_domain(),
            roots,
        },
    })
}

/// Part of [`crate::read_as_every_input`].
pub(crate) fn read_as_input(bytes: &[u8]) {
    let _ = read_minted(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A certificate and its key, in PEM.
    fn certificate(uri: &str) -> (String, String) {
        let mut params = rcgen::CertificateParams::default();
        params.subject_alt_names = vec![rcgen::SanType::URI(uri.try_into().unwrap())];
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
    }

    #[test]
    fn read_minted_splits_chain_and_roots_at_the_key() {
        let (leaf, key) = certificate("spiffe://example.org/admin");
        let (root, _) = certificate("spiffe://example.org");
        let text = format!("X509-SVID:\n{leaf}{root}\nPrivate key:\n{key}\nRoot CAs:\n{root}");
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf_16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for file in [text.as_bytes(), windows.as_bytes(), &utf_16] {
            let Ok(Credentials::Svid { identity, trust }) = read_minted(file) else {
                panic!("no SVID")
            };
            assert_eq!((identity.chain.len(), trust.roots.len()), (2, 1));
            assert_eq!(trust.trust_domain.as_str(), "example.org");
        }
    }

    #[test]
    fn read_minted_incomplete_file_names_the_missing_part() {
        let (leaf, key) = certificate("spiffe://example.org/admin");
        let (web, _) = certificate("https://example.org");
        for (file, why) in [
            (String::new(), "no X.509-SVID"),
            (leaf.clone(), "no private key"),
            (format!("{leaf}{key}"), "no root certificate"),
            (format!("{web}{key}{leaf}"), "no SPIFFE ID"),
            (format!("{leaf}{key}{key}"), "unexpected \"PRIVATE KEY\""),
        ] {
            let error = read_minted(file.as_bytes()).err().unwrap();
            assert!(error.contains(why), "{error}");
        }
    }
}
