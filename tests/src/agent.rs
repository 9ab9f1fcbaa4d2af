//! A small client that speaks the agent protocol in the stock agent's order: attest, fetch the
//! bundle, post its version, sync, request SVIDs, renew.
//!
//! An example and a test client only: it does not serve the Workload API.

use std::net::IpAddr;

use anyhow::{Context as _, bail};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair};
use chancery_api::chancery::signing::v1::signing_client::SigningClient;
use chancery_api::chancery::signing::v1::{BatchSignX509svidRequest, EntryKey};
use chancery_api::spire::api::server::agent::v1 as agent_api;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_api::spire::api::server::bundle::v1::GetBundleRequest;
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;
use chancery_api::spire::api::server::entry::v1 as entry_api;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::server::svid::v1 as svid_api;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_api::spire::api::types;
use tonic::Status;
use tonic::transport::Channel;

use crate::tls::{ClientIdentity, Trust, connect};

/// A new P-256 key and a CSR without names, as agents send them.
pub fn key_and_csr() -> anyhow::Result<(Vec<u8>, Vec<u8>)> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut params = rcgen::CertificateParams::new(Vec::new())?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    let csr = params.serialize_request(&key)?;
    // Fail here, not later, if the generated key cannot sign.
    let pkcs8 = key.serialize_der();
    EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &pkcs8)
        .ok()
        .and_then(|k| k.sign(&SystemRandom::new(), b"trial").ok())
        .context("the generated key does not sign")?;
    Ok((pkcs8, csr.der().to_vec()))
}

/// Requests X.509-SVIDs as `chancery-agent` does: for pairs of an entry ID and a public key.
pub async fn sign_keys(
    channel: Channel,
    keys: &[(&String, &Vec<u8>)],
) -> Result<Vec<Result<types::X509svid, types::Status>>, Status> {
    let item = |&(id, key): &(&String, &Vec<u8>)| EntryKey {
        entry_id: id.clone(),
        public_key: key.clone(),
    };
    let keys = keys.iter().map(item).collect();
    let mut client = SigningClient::new(channel);
    let answer = client
        .batch_sign_x509svid(BatchSignX509svidRequest { keys })
        .await?;
    let results = answer.into_inner().results.into_iter();
    Ok(results
        .map(|result| result.svid.ok_or(result.status.unwrap_or_default()))
        .collect())
}

/// An X.509-SVID with its private key.
#[derive(Clone)]
pub struct Svid {
    /// `spiffe://` form.
    pub id: String,
    /// Leaf first, DER.
    pub chain: Vec<Vec<u8>>,
    /// PKCS#8 DER.
    pub key: Vec<u8>,
    /// Unix seconds.
    pub expires_at: i64,
}

/// An attested agent.
#[derive(Clone)]
pub struct Agent {
    /// Trust bundle.
    pub trust: Trust,
    /// Its own SVID.
    pub svid: Svid,
    /// Source address of its connections.
    pub source: Option<IpAddr>,
}

fn id_text(id: Option<types::Spiffeid>) -> String {
    id.map(|id| format!("spiffe://{}{}", id.trust_domain, id.path))
        .unwrap_or_default()
}

/// Sends the messages of an attestation by join token; `Err` is the server's error.
pub async fn attest_call(
    channel: Channel,
    token: &str,
    csr: Vec<u8>,
) -> Result<types::X509svid, Status> {
    use agent_api::attest_agent_request::{Params, Step};
    use agent_api::attest_agent_response::Step as Answer;
    let params = Params {
        data: Some(types::AttestationData {
            r#type: "join_token".into(),
            payload: token.as_bytes().to_vec(),
        }),
        params: Some(agent_api::AgentX509svidParams { csr }),
    };
    let request = agent_api::AttestAgentRequest {
        step: Some(Step::Params(params)),
    };
    let mut answers = AgentClient::new(channel)
        .attest_agent(tokio_stream::iter([request]))
        .await?
        .into_inner();
    match answers.message().await?.and_then(|a| a.step) {
        Some(Answer::Result(result)) => result
            .svid
            .ok_or_else(|| Status::internal("result without SVID")),
        _ => Err(Status::internal("no result")),
    }
}

/// X.509 roots in the trust domain's bundle, from a node.
async fn roots(channel: Channel) -> Result<Vec<Vec<u8>>, Status> {
    let request = GetBundleRequest { output_mask: None };
    let bundle = BundleClient::new(channel).get_bundle(request).await?;
    let roots = bundle.into_inner().x509_authorities;
    Ok(roots.into_iter().map(|root| root.asn1).collect())
}

impl Agent {
    /// Attests with a join token at `address`.
    pub async fn attest(
        address: &str,
        trust: &Trust,
        token: &str,
        source: Option<IpAddr>,
    ) -> anyhow::Result<Self> {
        let (key, csr) = key_and_csr()?;
        let channel = connect(address, trust, None, source).await?;
        let svid = attest_call(channel.clone(), token, csr)
            .await
            .context("AttestAgent")?;
        // Like the SPIRE agent: on the same connection, without a client certificate.
        let trust = Trust {
            trust_domain: trust.trust_domain.clone(),
            roots: roots(channel).await.context("GetBundle")?,
        };
        let svid = Svid {
            id: id_text(svid.id),
            chain: svid.cert_chain,
            key,
            expires_at: svid.expires_at,
        };
        Ok(Self {
            trust,
            svid,
            source,
        })
    }

    /// Path of its SPIFFE ID.
    pub fn path(&self) -> &str {
        let rest = self.svid.id.trim_start_matches("spiffe://");
        rest.find('/').map_or("", |at| &rest[at..])
    }

    /// Connects with its SVID as client certificate.
    pub async fn connect(&self, address: &str) -> anyhow::Result<Channel> {
        let identity = ClientIdentity {
            chain: self.svid.chain.clone(),
            key: self.svid.key.clone(),
        };
        connect(address, &self.trust, Some(&identity), self.source).await
    }

    /// Replaces the trust bundle with the one that the node returns.
    pub async fn follow_bundle(&mut self, channel: Channel) -> Result<(), Status> {
        self.trust.roots = roots(channel).await?;
        Ok(())
    }

    /// Posts its version.
    pub async fn post_status(&self, channel: Channel) -> Result<(), Status> {
        let request = agent_api::PostStatusRequest {
            agent_version: "example".into(),
            ..Default::default()
        };
        AgentClient::new(channel)
            .post_status(request)
            .await
            .map(drop)
    }

    /// Fetches its authorized entries, whether the server sends full entries or revisions first.
    pub async fn sync(&self, channel: Channel) -> Result<Vec<types::Entry>, Status> {
        let (requests, outgoing) = tokio::sync::mpsc::channel(4);
        let mut client = EntryClient::new(channel);
        let first = entry_api::SyncAuthorizedEntriesRequest::default();
        requests
            .send(first)
            .await
            .map_err(|_| Status::internal("stream closed"))?;
        let stream = tokio_stream::wrappers::ReceiverStream::new(outgoing);
        let mut answers = client.sync_authorized_entries(stream).await?.into_inner();
        let mut revisions = Vec::new();
        loop {
            let page = answers
                .message()
                .await?
                .ok_or_else(|| Status::data_loss("the sync ended early"))?;
            if page.entry_revisions.is_empty() && revisions.is_empty() {
                return Ok(page.entries);
            }
            revisions.extend(page.entry_revisions);
            if !page.more {
                break;
            }
        }
        let mut entries = Vec::new();
        for ids in revisions.chunks(500) {
            let ids = ids.iter().map(|r| r.id.clone()).collect();
            let request = entry_api::SyncAuthorizedEntriesRequest {
                ids,
                ..Default::default()
            };
            requests
                .send(request)
                .await
                .map_err(|_| Status::data_loss("the sync ended early"))?;
            loop {
                let page = answers
                    .message()
                    .await?
                    .ok_or_else(|| Status::data_loss("the sync ended early"))?;
                entries.extend(page.entries);
                if !page.more {
                    break;
                }
            }
        }
        Ok(entries)
    }

    /// Requests an X.509-SVID for each entry; results are in the order of `entries`.
    pub async fn sign(
        &self,
        channel: Channel,
        entry_ids: &[String],
    ) -> Result<Vec<Result<Svid, types::Status>>, Status> {
        let mut keys = Vec::new();
        let mut params = Vec::new();
        for entry_id in entry_ids {
            let (key, csr) = key_and_csr().map_err(|e| Status::internal(e.to_string()))?;
            keys.push(key);
            params.push(svid_api::NewX509svidParams {
                entry_id: entry_id.clone(),
                csr,
            });
        }
        let request = svid_api::BatchNewX509svidRequest { params };
        let results = SvidClient::new(channel)
            .batch_new_x509svid(request)
            .await?
            .into_inner()
            .results;
        let both = results.into_iter().zip(keys);
        Ok(both
            .map(|(result, key)| match result.svid {
                Some(svid) => Ok(Svid {
                    id: id_text(svid.id),
                    chain: svid.cert_chain,
                    key,
                    expires_at: svid.expires_at,
                }),
                None => Err(result.status.unwrap_or_default()),
            })
            .collect())
    }

    /// Requests a JWT-SVID.
    pub async fn jwt(
        &self,
        channel: Channel,
        entry_id: &str,
        audience: &str,
    ) -> Result<String, Status> {
        let request = svid_api::NewJwtsvidRequest {
            entry_id: entry_id.into(),
            audience: vec![audience.into()],
        };
        let svid = SvidClient::new(channel)
            .new_jwtsvid(request)
            .await?
            .into_inner()
            .svid;
        svid.map(|s| s.token)
            .ok_or_else(|| Status::internal("no JWT-SVID"))
    }

    /// Renews its own SVID with a new key. Returns the agent with the new SVID.
    pub async fn renew(&self, channel: Channel) -> Result<Self, Status> {
        let (key, csr) = key_and_csr().map_err(|e| Status::internal(e.to_string()))?;
        let request = agent_api::RenewAgentRequest {
            params: Some(agent_api::AgentX509svidParams { csr }),
        };
        let svid = AgentClient::new(channel)
            .renew_agent(request)
            .await?
            .into_inner()
            .svid;
        let svid = svid.ok_or_else(|| Status::internal("no SVID"))?;
        let svid = Svid {
            id: id_text(svid.id),
            chain: svid.cert_chain,
            key,
            expires_at: svid.expires_at,
        };
        Ok(Self {
            svid,
            ..self.clone()
        })
    }

    /// One sync round of a SPIRE agent at `address`. Returns the SVIDs of its entries.
    pub async fn round(&self, address: &str) -> anyhow::Result<Vec<Svid>> {
        let channel = self.connect(address).await?;
        self.post_status(channel.clone())
            .await
            .context("PostStatus")?;
        let entries = self
            .sync(channel.clone())
            .await
            .context("SyncAuthorizedEntries")?;
        let ids: Vec<String> = entries.into_iter().map(|e| e.id).collect();
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let mut svids = Vec::new();
        for result in self.sign(channel, &ids).await.context("BatchNewX509SVID")? {
            match result {
                Ok(svid) => svids.push(svid),
                Err(status) => bail!(
                    "an entry was not signed: {} {}",
                    status.code,
                    status.message
                ),
            }
        }
        Ok(svids)
    }
}

/// PEM of certificates or keys.
pub fn pem(label: &str, der: &[u8]) -> String {
    use base64::Engine as _;
    let text = base64::engine::general_purpose::STANDARD.encode(der);
    let mut out = format!("-----BEGIN {label}-----\n");
    for line in text.as_bytes().chunks(64) {
        out.push_str(&String::from_utf8_lossy(line));
        out.push('\n');
    }
    out.push_str(&format!("-----END {label}-----\n"));
    out
}
