//! Swarms on real nodes, through their gRPC and HTTP APIs.

mod access_tokens;
mod credentials;
mod examples;
mod extensions;
mod failures;
mod minters;
mod nested;
mod proofs;
mod users;

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;

use anyhow::{Context as _, ensure};
use chancery_api::chancery::swarm::v1 as api;
use chancery_api::chancery::swarm::v1::minter_client::MinterClient;
use chancery_api::chancery::swarm::v1::swarms_client::SwarmsClient;
use chancery_api::spire::api::server::svid::v1::MintX509svidRequest;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_base::environment::now;
use chancery_client::wit::{WitKey, WitKeyType};
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, eventually};
use chancery_tests::tls::{ClientIdentity, connect, connect_admin};
use serde_json::Value;
use tonic::transport::Channel;
use tonic::{Code, Status};

const SERVER: &str = "spiffe://example.org/spire/server";
const SUPERVISOR: &str = "spiffe://example.org/supervisor";
const ISSUER: &str = "https://oidc.test/tenant";
const AUDIENCE: &str = "https://as.example";

/// A cluster with WIT-SVIDs, WAGs and introspection, and the swarm `s`.
struct Scene {
    cluster: Cluster,
    sockets: tempfile::TempDir,
}

impl Scene {
    async fn start(keys: &str, change: impl FnOnce(&mut api::Template)) -> anyhow::Result<Self> {
        Self::start_with(keys, None, change).await
    }

    /// With `oidc`, further keys of that section, it also has access tokens and the token endpoint.
    async fn start_with(
        keys: &str,
        oidc: Option<&str>,
        change: impl FnOnce(&mut api::Template),
    ) -> anyhow::Result<Self> {
        let (access, more) = (oidc.is_some(), oidc.unwrap_or_default());
        let kinds = &["jwt", "wit", "wag", "access"][..3 + usize::from(access)];
        let sockets = tempfile::tempdir()?;
        let extra = format!(
            "\n[issuance]\nenable_wit_svids = true\nenable_wags = true\njwt_issuer = \"{ISSUER}\"\n\
             enable_access_tokens = {access}\n\
             [oidc]\nlisten_socket_path = \"{}/@NODE@\"\nintrospection = true\ntoken_endpoint = {access}\n{more}\n",
            sockets.path().display()
        );
        let cluster = Cluster::start(&Options {
            keys,
            extra: &extra,
            ..Options::default()
        })?;
        let mut template = api::Template {
            name: "s".into(),
            minters: vec![SUPERVISOR.into()],
            audiences: vec![AUDIENCE.into()],
            scopes: vec!["read".into(), "write".into()],
            depth: 2,
            lifetime: 600,
            require_bound_proofs: Some(false),
            ..api::Template::default()
        };
        change(&mut template);
        let request = api::CreateSwarmRequest {
            template: Some(template),
        };
        admin(&cluster.nodes()[0])
            .await?
            .create_swarm(request)
            .await?;
        // A node is ready with its X.509 authority; the others follow.
        for (node, kind) in cluster
            .nodes()
            .iter()
            .flat_map(|n| kinds.iter().map(move |k| (n, *k)))
        {
            let show = || async {
                cluster
                    .json(node, &["localauthority", kind, "show"])
                    .map(Some)
            };
            eventually("an active authority", LIMIT, show).await?;
        }
        Ok(Self { cluster, sockets })
    }

    /// A client of a node's agent port, with an X.509-SVID for `id` or without one.
    async fn client(&self, node: &Node, id: Option<&str>) -> anyhow::Result<MinterClient<Channel>> {
        let identity = match id {
            Some(id) => Some(svid(node, id).await?),
            None => None,
        };
        let trust = self.cluster.trust_of(node)?;
        let channel = connect(&node.api, &trust, identity.as_ref(), None).await?;
        Ok(MinterClient::new(channel))
    }

    /// A request to the OIDC endpoint of the node at this position: POST with a form, otherwise GET.
    fn http(&self, at: usize, path: &str, form: Option<&str>) -> anyhow::Result<(u16, Value)> {
        self.http_with(at, path, "", form)
    }

    /// `headers` are whole lines.
    fn http_with(
        &self,
        at: usize,
        path: &str,
        headers: &str,
        form: Option<&str>,
    ) -> anyhow::Result<(u16, Value)> {
        let mut stream = UnixStream::connect(self.sockets.path().join((at + 1).to_string()))?;
        let (method, form) = form.map_or(("GET", ""), |form| ("POST", form));
        let length = form.len();
        let head =
            format!("{headers}host: oidc.test\r\nconnection: close\r\ncontent-length: {length}");
        stream.write_all(format!("{method} {path} HTTP/1.1\r\n{head}\r\n\r\n{form}").as_bytes())?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        let (head, body) = answer.split_once("\r\n\r\n").context("an answer")?;
        let status = head.split(' ').nth(1).context("a status")?.parse()?;
        Ok((status, serde_json::from_str(body).unwrap_or_default()))
    }

    fn introspect(&self, at: usize, token: &str) -> anyhow::Result<(u16, Value)> {
        self.http(at, "/tenant/introspect", Some(&format!("token={token}")))
    }
}

async fn admin(node: &Node) -> anyhow::Result<SwarmsClient<Channel>> {
    Ok(SwarmsClient::new(connect_admin(&node.admin_socket).await?))
}

/// An ordinary X.509-SVID.
async fn svid(node: &Node, id: &str) -> anyhow::Result<ClientIdentity> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut params = rcgen::CertificateParams::default();
    params.subject_alt_names = vec![rcgen::SanType::URI(id.try_into()?)];
    let csr = params.serialize_request(&key)?.der().to_vec();
    let mut client = SvidClient::new(connect_admin(&node.admin_socket).await?);
    let minted = client.mint_x509svid(MintX509svidRequest { csr, ttl: 0 });
    let svid = minted.await?.into_inner().svid.context("an SVID")?;
    Ok(ClientIdentity {
        chain: svid.cert_chain,
        key: key.serialize_der(),
    })
}

/// An identity with its key.
struct Agent {
    identity: api::Identity,
    key: WitKey,
}

impl Agent {
    /// A proof that is not bound to a request, as released clients send it.
    fn proof(&self) -> anyhow::Result<Option<api::Proof>> {
        self.proof_lasting(60)
    }

    fn proof_lasting(&self, seconds: i64) -> anyhow::Result<Option<api::Proof>> {
        let wit = self.identity.wit.clone();
        let wpt = self.key.prove(&wit, SERVER, now() + seconds)?;
        Ok(Some(api::Proof { wit, wpt }))
    }

    /// Renews with an unbound proof, which a leader refuses in the first second of its term. Returns
    /// the request that has succeeded.
    async fn renew_unbound(
        &self,
        client: &MinterClient<Channel>,
        seconds: i64,
    ) -> anyhow::Result<api::RenewRequest> {
        eventually("a renewal", LIMIT, || async {
            let request = api::RenewRequest {
                proof: self.proof_lasting(seconds)?,
                kinds: vec![api::Kind::Wit.into()],
                ..api::RenewRequest::default()
            };
            client.clone().renew(request.clone()).await?;
            Ok(Some(request))
        })
        .await
    }

    /// A request for children with a WIT-SVID.
    fn children(&self) -> anyhow::Result<api::MintRequest> {
        Ok(api::MintRequest {
            parent: self.proof()?,
            ..request("")
        })
    }
}

/// A request for identities with a WIT-SVID, without keys.
fn request(task: &str) -> api::MintRequest {
    api::MintRequest {
        swarm: "s".into(),
        task: task.into(),
        kinds: vec![api::Kind::Wit.into()],
        ..api::MintRequest::default()
    }
}

/// Mints `count` identities with new keys.
async fn mint(
    client: &MinterClient<Channel>,
    count: usize,
    mut request: api::MintRequest,
) -> Result<Vec<Agent>, Status> {
    let keys = (0..count).map(|_| WitKey::generate(WitKeyType::EcP256));
    let keys: Result<Vec<_>, _> = keys.collect();
    let keys = keys.map_err(|error| Status::internal(error.to_string()))?;
    let public_keys = keys.iter().map(|key| key.public_key().spki_der().to_vec());
    request.public_keys = public_keys.collect();
    let identities = client.clone().mint(request).await?.into_inner().identities;
    let agents = identities.into_iter().zip(keys);
    Ok(agents
        .map(|(identity, key)| Agent { identity, key })
        .collect())
}

/// Checks that a call has failed with this code and text.
fn refused<T>(result: Result<T, Status>, code: Code, text: &str) -> anyhow::Result<()> {
    let status = result.err().with_context(|| format!("no error {text:?}"))?;
    ensure!(
        status.code() == code && status.message().contains(text),
        "{status:?}"
    );
    Ok(())
}

fn revoke_task(task: &str) -> api::RevokeRequest {
    api::RevokeRequest {
        swarm: "s".into(),
        task: task.into(),
        ..api::RevokeRequest::default()
    }
}
