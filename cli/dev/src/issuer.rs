//! The issuer of a cluster with swarms: its URL, its certificate, and a port that leads to any running
//! node, as a load balancer would.

use std::convert::Infallible;
use std::path::PathBuf;

use anyhow::Context as _;
use rcgen::{
    BasicConstraints, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose,
    SanType,
};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::Setup;
use crate::attestation::parameters;
use crate::cluster::Cluster;
use crate::folder::write;
use crate::ports::address;
use crate::process::POLL;

/// Most open connections.
const CONNECTIONS_MAX: usize = 256;

pub(crate) fn url(cluster: &Cluster) -> String {
    format!("https://localhost:{}", cluster.nodes[0].ports.issuer)
}

/// `ca.pem`, `cert.pem` or `key.pem`.
pub(crate) fn file(setup: &Setup, name: &str) -> PathBuf {
    setup.folders.run().join("issuer").join(name)
}

/// Creates a CA and a certificate for `localhost`. The CA's key is not stored, so nobody can sign
/// another one.
pub(crate) fn write_certificate(setup: &Setup) -> anyhow::Result<()> {
    let mut root = parameters("chancery dev issuer", KeyUsagePurpose::KeyCertSign);
    root.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let root =
        CertifiedIssuer::self_signed(root, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut leaf = parameters("localhost", KeyUsagePurpose::DigitalSignature);
    leaf.is_ca = IsCa::ExplicitNoCa;
    leaf.use_authority_key_identifier_extension = true;
    leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    leaf.subject_alt_names = vec![
        SanType::DnsName("localhost".try_into()?),
        SanType::IpAddress(address(0).ip()),
    ];
    write(&file(setup, "ca.pem"), &root.pem())?;
    write(
        &file(setup, "cert.pem"),
        &leaf.signed_by(&key, &root)?.pem(),
    )?;
    write(&file(setup, "key.pem"), &key.serialize_pem())
}

/// Listens on the issuer's port. The result passes connections on until it is dropped.
pub(crate) async fn bind(
    cluster: &Cluster,
) -> anyhow::Result<impl Future<Output = Infallible> + use<>> {
    let own = address(cluster.nodes[0].ports.issuer);
    let listener = TcpListener::bind(own)
        .await
        .with_context(|| format!("cannot listen on {own}"))?;
    let mut nodes = Vec::from_iter(cluster.nodes.iter().map(|node| address(node.ports.oidc)));
    Ok(accept(listener, move |mut client| {
        nodes.rotate_left(1);
        let nodes = nodes.clone();
        async move {
            // It tries each address until one accepts.
            let mut node = TcpStream::connect(&*nodes).await?;
            node.set_nodelay(true)?;
            client.set_nodelay(true)?;
            tokio::io::copy_bidirectional(&mut client, &mut node).await
        }
    }))
}

/// Serves each connection in a task of its own.
pub(crate) async fn accept<F: Future<Output: Send + 'static> + Send + 'static>(
    listener: TcpListener,
    mut serve: impl FnMut(TcpStream) -> F,
) -> Infallible {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => accepted,
        };
        match accepted {
            Ok((client, _)) => drop(connections.spawn(serve(client))),
            Err(_) => tokio::time::sleep(POLL).await,
        }
    }
}
