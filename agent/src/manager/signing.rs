//! One request for X.509-SVIDs. It sends bare public keys, which cost the server much less than
//! CSRs. A server without that method receives CSRs for the same keys, by SPIRE's API.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use chancery_api::chancery::signing::v1::signing_client::SigningClient;
use chancery_api::chancery::signing::v1::{BatchSignX509svidRequest, EntryKey};
use chancery_api::spire::api::server::svid::v1 as api;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_client::{credentials, servers};
use rcgen::{KeyPair, PublicKeyData as _};
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Status};
use zeroize::Zeroizing;

use super::MESSAGE_BYTES_MAX;

/// How long the agent sends CSRs after a server did not have the method for public keys.
const CSR_PERIOD: Duration = Duration::from_secs(600);

/// New keys, each with the ID of its entry.
pub(super) struct Batch(Vec<(String, Zeroizing<KeyPair>)>);

impl Batch {
    /// Generates a P-256 key for each entry.
    pub(super) fn generate<'a>(ids: impl Iterator<Item = &'a str>) -> Result<Self, rcgen::Error> {
        let generate = |id: &str| {
            let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
            Ok((id.to_owned(), Zeroizing::new(key)))
        };
        ids.map(generate).collect::<Result<_, _>>().map(Self)
    }

    /// The private keys as PKCS#8 DER, in the order of the entries.
    pub(super) fn private_keys(&self) -> impl Iterator<Item = Zeroizing<Vec<u8>>> {
        let keys = self.0.iter();
        keys.map(|(_, key)| Zeroizing::new(key.serialize_der()))
    }

    fn with_public_keys(&self) -> BatchSignX509svidRequest {
        let item = |(id, key): &(String, Zeroizing<KeyPair>)| EntryKey {
            entry_id: id.clone(),
            public_key: key.subject_public_key_info(),
        };
        let keys = self.0.iter().map(item).collect();
        BatchSignX509svidRequest { keys }
    }

    fn with_csrs(&self) -> Result<api::BatchNewX509svidRequest, rcgen::Error> {
        let item = |(id, key): &(String, Zeroizing<KeyPair>)| {
            Ok(api::NewX509svidParams {
                entry_id: id.clone(),
                csr: credentials::csr(&**key)?,
            })
        };
        let params = self.0.iter().map(item).collect::<Result<_, rcgen::Error>>();
        Ok(api::BatchNewX509svidRequest { params: params? })
    }
}

/// Sends batches by the method that the servers have.
#[derive(Default)]
pub(super) struct Sender {
    csrs_until: Mutex<Option<Instant>>,
}

impl Sender {
    /// Sends `batch` to one server.
    pub(super) async fn send(
        &self,
        channel: Channel,
        batch: &Batch,
    ) -> Result<api::BatchNewX509svidResponse, Status> {
        if self
            .csrs_until()
            .is_none_or(|until| until <= Instant::now())
        {
            let request = servers::request(batch.with_public_keys());
            let mut client =
                SigningClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
            match client.batch_sign_x509svid(request).await {
                Err(status) if status.code() == Code::Unimplemented => {
                    tracing::debug!("the server does not sign public keys; sending CSRs");
                    *self.csrs_until() = Some(Instant::now() + CSR_PERIOD);
                }
                answer => return answer.map(tonic::Response::into_inner),
            }
        }
        let request = batch.with_csrs();
        let request = request.map_err(|e| Status::internal(format!("cannot create a CSR: {e}")))?;
        let mut client = SvidClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let answer = client.batch_new_x509svid(servers::request(request)).await;
        answer.map(tonic::Response::into_inner)
    }

    fn csrs_until(&self) -> std::sync::MutexGuard<'_, Option<Instant>> {
        self.csrs_until
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::Arc;

    use chancery_identity::csr::Csr;
    use tonic::body::Body;
    use tonic::transport::server::TcpIncoming;
    use tonic::transport::{Endpoint, Server};

    use super::*;

    /// A server that answers calls with public keys by `code`, and the methods that it has received.
    fn server(code: Code) -> (Channel, Arc<Mutex<Vec<String>>>) {
        let calls = Arc::new(Mutex::new(Vec::new()));
        let received = Arc::clone(&calls);
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let method = request.uri().path().rsplit('/').next().unwrap();
            received.lock().unwrap().push(method.to_owned());
            let status = match method {
                "BatchSignX509SVID" => Status::new(code, "keys"),
                _ => Status::not_found("CSRs"),
            };
            async { Ok::<_, Infallible>(status.into_http::<Body>()) }
        });
        let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = format!("http://{}", incoming.local_addr().unwrap());
        tokio::spawn(Server::builder().serve_with_incoming(service, incoming));
        (Endpoint::new(address).unwrap().connect_lazy(), calls)
    }

    #[tokio::test]
    async fn send_to_a_server_without_the_method_uses_csrs_for_a_period() {
        const KEYS: &str = "BatchSignX509SVID";
        const CSRS: &str = "BatchNewX509SVID";
        let batch = Batch::generate(["a"].into_iter()).unwrap();
        let (channel, calls) = server(Code::Unimplemented);
        let sender = Sender::default();
        let send = async || sender.send(channel.clone(), &batch).await.unwrap_err();
        assert_eq!(send().await.message(), "CSRs");
        send().await;
        *sender.csrs_until() = Some(Instant::now());
        send().await;
        assert_eq!(*calls.lock().unwrap(), [KEYS, CSRS, CSRS, KEYS, CSRS]);
    }

    #[tokio::test]
    async fn send_after_another_error_sends_no_csrs() {
        let batch = Batch::generate(["a"].into_iter()).unwrap();
        let (channel, calls) = server(Code::PermissionDenied);
        let error = Sender::default().send(channel, &batch).await.unwrap_err();
        assert_eq!(error.message(), "keys");
        assert_eq!(calls.lock().unwrap().len(), 1);
    }

    #[test]
    fn both_requests_have_the_same_keys() {
        let batch = Batch::generate(["a", "b"].into_iter()).unwrap();
        let (keys, csrs) = (batch.with_public_keys().keys, batch.with_csrs().unwrap());
        assert_eq!((keys.len(), csrs.params.len()), (2, 2));
        for (key, item) in keys.iter().zip(csrs.params) {
            let csr = Csr::parse(&item.csr).unwrap();
            csr.verify_signature().unwrap();
            assert_eq!(csr.public_key().spki_der(), key.public_key);
            assert_eq!(item.entry_id, key.entry_id);
        }
    }
}
