//! The configuration files of nodes, agents and SoftHSM. Each run writes them again.

use std::path::Path;

use chancery_admin_client::DevKeys;
use toml::{Table, toml};

use crate::attestation::{self, AGENT_PATH_TEMPLATE, Credential};
use crate::cluster::{Cluster, Node};
use crate::ports::address;
use crate::{Setup, issuer};

const HEAD: &str = "# Written by `chancery dev` at each start. Not for production.\n\n";

/// The folder is relative to the working directory of the nodes, because this format has no quotes.
pub(crate) const SOFTHSM: &str =
    "directories.tokendir = softhsm/tokens\nobjectstore.backend = file\nlog.level = ERROR\n";

/// The configuration of `node` in `cluster`. A department has a `parent`.
pub(crate) fn node(
    setup: &Setup,
    cluster: &Cluster,
    node: &Node,
    parent: Option<&Cluster>,
) -> String {
    let mut file = single_node(setup, cluster, node);
    // Nodes also find each other by this list if their ports have changed.
    let peers = cluster.nodes.iter().map(|node| host_port(node.ports.peer));
    let peers: Vec<_> = peers.collect();
    file.extend(toml! {
        [cluster]
        peers = peers
        secret_file = (text(&cluster.layout.cluster_secret()))
    });
    if setup.settings.swarms {
        file.extend(toml! {
            [oidc]
            address = (host_port(node.ports.oidc))
            introspection = true
            token_endpoint = true

            [oidc.serving_cert_file]
            cert_file_path = (text(&issuer::file(setup, "cert.pem")))
            key_file_path = (text(&issuer::file(setup, "key.pem")))
        });
    }
    if let (Some(parent), Some(department)) = (parent, cluster.layout.department) {
        let credential = Credential::node(department, node.id);
        file.extend(toml! {
            [upstream]
            authority = "parent"

            [upstream.parent]
            name = (department.to_string())
            servers = (servers(parent))
            trust_bundle_path = (text(&parent.layout.bundle()))

            [upstream.parent.x509pop]
            certificate_path = (text(&credential.certificate(setup)))
            private_key_path = (text(&credential.key(setup)))
        });
    }
    format!("{HEAD}{file}")
}

/// The configuration for `hsm init` and `cluster init`. The second refuses a list of peers.
pub(crate) fn founder(setup: &Setup, cluster: &Cluster) -> String {
    format!("{HEAD}{}", single_node(setup, cluster, &cluster.nodes[0]))
}

pub(crate) fn agent(setup: &Setup, cluster: &Cluster) -> String {
    let (files, credential) = (cluster.layout.agent(), Credential::agent());
    let swarms = setup.settings.swarms;
    let file = toml! {
        trust_domain = (setup.settings.trust_domain.as_str())
        servers = (servers(cluster))
        trust_bundle_path = (text(&cluster.layout.bundle()))
        data_dir = (text(&files.data))
        socket_path = (text(&files.socket))
        enable_wit_svids = swarms
        enable_proof_tokens = swarms

        [node_attestor.x509pop]
        certificate_path = (text(&credential.certificate(setup)))
        private_key_path = (text(&credential.key(setup)))
    };
    format!("{HEAD}{file}")
}

fn single_node(setup: &Setup, cluster: &Cluster, node: &Node) -> Table {
    let files = &node.process.files;
    let mut file = toml! {
        trust_domain = (setup.settings.trust_domain.as_str())
        data_dir = (text(&files.data))
        log_level = (setup.log_level.as_str())

        [api]
        address = (host_port(node.ports.api))
        admin_socket = (text(&files.socket))

        [peer]
        address = (host_port(node.ports.peer))

        [metrics]
        address = (host_port(node.ports.http))

        [health]
        address = (host_port(node.ports.http))

        // Everything attests from one IP address.
        [ratelimit]
        attestation = false

        // /tmp is often small, or in memory.
        [storage]
        reserve_mib = 0
        min_free_mib = 16

        [node_attestors.x509pop]
        ca_bundle_path = (text(&attestation::ca(setup)))
        agent_path_template = AGENT_PATH_TEMPLATE
    };
    file.insert("issuance".into(), issuance(setup, cluster).into());
    file.insert("keys".into(), keys(setup, cluster, node).into());
    file
}

fn issuance(setup: &Setup, cluster: &Cluster) -> Table {
    // A folder that is not used for some days keeps its trust bundle.
    let mut section = toml! { ca_ttl = "8760h" };
    if setup.settings.swarms {
        section.extend(toml! {
            enable_wit_svids = true
            enable_wags = true
            enable_access_tokens = true
            jwt_issuer = (issuer::url(cluster))
        });
    }
    section
}

fn keys(setup: &Setup, cluster: &Cluster, node: &Node) -> Table {
    match (setup.settings.keys, &setup.programs.softhsm) {
        (DevKeys::Softhsm, Some(module)) => toml! {
            backend = "pkcs11"

            [pkcs11]
            module = (text(module))
            token_label = "chancery-dev"
            pin_file = (text(&cluster.layout.pin()))
        },
        _ => toml! {
            backend = "disk"

            [disk]
            directory = (text(&cluster.layout.node_folder(node.id).join("keys")))
            allow_unencrypted = true
        },
    }
}

pub(crate) fn servers(cluster: &Cluster) -> Vec<String> {
    let nodes = cluster.nodes.iter();
    nodes.map(|node| host_port(node.ports.api)).collect()
}

fn host_port(port: u16) -> String {
    address(port).to_string()
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}
