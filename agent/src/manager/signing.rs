//! One request for X.509-SVIDs. It sends bare public keys, which cost the server much less than
//! CSRs. A server without that method receives CSRs for the same keys, by SPIRE's API.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use chancery_api::chancery::signing::v1::signing_client::SigningClient;
use chancery_api::chancery::signing::v1::{BatchSignX509svidRequest, EntryKey};
use chancery_api::spire::api::server::svid::v1 as api;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_api::spire::api::types;
use chancery_base::environment;
use chancery_client::credentials::{self, Svid, WorkloadKeyType};
use chancery_client::seen::{self, EntryVersion};
use chancery_client::servers;
use chancery_client::suspension::SuspendedItems;
use rcgen::{KeyPair, PublicKeyData as _};
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};
use zeroize::Zeroizing;

use super::MESSAGE_BYTES_MAX;
use super::arrival::Arrival;
use super::plan::CachedSvid;
use crate::acceptance::{Flaw, Rules};
use crate::refusals;

/// How long the agent sends CSRs after a server did not have the method for public keys.
const CSR_PERIOD: Duration = Duration::from_secs(600);

/// New keys, each with the ID of its entry.
pub(super) struct Batch(Vec<(String, Zeroizing<KeyPair>)>);

impl Batch {
    /// Generates a key for each entry, one after the other, so that it uses at most one core.
    pub(super) async fn generate(
        ids: Vec<String>,
        key_type: WorkloadKeyType,
    ) -> Result<Self, rcgen::Error> {
        let mut keys = Vec::with_capacity(ids.len());
        for id in ids {
            keys.push((id, key_type.generate().await?));
        }
        Ok(Self(keys))
    }

    /// Pairs the results of a response with their keys.
    fn read(
        &self,
        response: Response<api::BatchNewX509svidResponse>,
    ) -> Vec<Result<Signed<'_>, Status>> {
        let versions = seen::versions(response.metadata());
        let suspended = SuspendedItems::read(response.metadata());
        let results = response.into_inner().results.into_iter().zip(&self.0);
        results
            .enumerate()
            .map(|(at, (result, (_, key)))| {
                Ok(Signed {
                    svid: result
                        .svid
                        .ok_or_else(|| suspended.mark(at, refusals::of_item(result.status)))?,
                    key,
                    version: versions.get(at).copied(),
                })
            })
            .collect()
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

/// An X.509-SVID as a server has returned it.
pub(super) struct Signed<'a> {
    svid: types::X509svid,
    key: &'a KeyPair,
    version: Option<EntryVersion>,
}

impl Signed<'_> {
    /// The SVID for the cache, if it passes the rules. `spread` is the host's, for [`Svid::renew_at`].
    pub(super) fn accept(&self, rules: &Rules<'_>, spread: f64) -> Result<CachedSvid, Flaw> {
        let chain = &self.svid.cert_chain;
        let origin = rules.x509(chain, &self.key.subject_public_key_info(), self.version)?;
        let svid = Svid {
            id: rules.entry.spiffe_id.clone(),
            chain: chain.clone(),
            key: Zeroizing::new(self.key.serialize_der()),
            issued_at: environment::now(),
            expires_at: origin.not_after,
        };
        Ok(CachedSvid {
            arrival: Arrival::of(&svid),
            renew_at: svid.renew_at(spread),
            authority: Some(origin.root.authority_id()),
            is_saved: false,
            spread: environment::fraction(),
            wanted_at: svid.issued_at,
            entry: Arc::clone(rules.entry),
            svid: Arc::new(svid),
        })
    }
}

/// Sends batches by the method that the servers have.
#[derive(Default)]
pub(super) struct Sender {
    csrs_until: Mutex<Option<Instant>>,
}

impl Sender {
    /// Sends `batch` to one server, with the log index that the agent has `seen`.
    pub(super) async fn send<'a>(
        &self,
        channel: Channel,
        batch: &'a Batch,
        seen: u64,
    ) -> Result<Vec<Result<Signed<'a>, Status>>, Status> {
        if self
            .csrs_until()
            .is_none_or(|until| until <= Instant::now())
        {
            let request = seen::with_index(servers::request(batch.with_public_keys()), seen);
            let mut client =
                SigningClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
            match client.batch_sign_x509svid(request).await {
                Err(status) if status.code() == Code::Unimplemented => {
                    tracing::debug!("the server does not sign public keys; sending CSRs");
                    *self.csrs_until() = Some(Instant::now() + CSR_PERIOD);
                }
                answer => return Ok(batch.read(answer?)),
            }
        }
        let request = batch.with_csrs();
        let request = request.map_err(|e| Status::internal(format!("cannot create a CSR: {e}")))?;
        let mut client = SvidClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let answer = client
            .batch_new_x509svid(seen::with_index(servers::request(request), seen))
            .await;
        Ok(batch.read(answer?))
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

    use chancery_identity::csr::Csr;
    use chancery_identity::key::KeyKind;
    use tonic::body::Body;
    use tonic::transport::server::TcpIncoming;
    use tonic::transport::{Endpoint, Server};

    use super::*;

    async fn batch(key_type: WorkloadKeyType) -> Batch {
        let ids = vec!["a".into(), "b".into()];
        Batch::generate(ids, key_type).await.unwrap()
    }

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
        let batch = batch(WorkloadKeyType::EcP256).await;
        let (channel, calls) = server(Code::Unimplemented);
        let sender = Sender::default();
        let send = async || sender.send(channel.clone(), &batch, 1).await.err().unwrap();
        assert_eq!(send().await.message(), "CSRs");
        send().await;
        *sender.csrs_until() = Some(Instant::now());
        send().await;
        assert_eq!(*calls.lock().unwrap(), [KEYS, CSRS, CSRS, KEYS, CSRS]);
    }

    #[tokio::test]
    async fn read_recognises_a_suspension_by_the_metadata_and_not_by_words() {
        let batch = batch(WorkloadKeyType::EcP256).await;
        let refused = api::batch_new_x509svid_response::Result {
            status: Some(types::Status {
                code: Code::FailedPrecondition.into(),
                message: "suspended".into(),
            }),
            svid: None,
        };
        let mut response = Response::new(api::BatchNewX509svidResponse {
            results: vec![refused.clone(), refused],
        });
        let mut suspension = Status::failed_precondition("");
        let metadata = suspension.metadata_mut();
        metadata.insert("chancery-department-limit", 1.into());
        SuspendedItems::of(&[Ok(()), Err(suspension)]).write(response.metadata_mut());
        let found: Vec<_> = batch
            .read(response)
            .into_iter()
            .map(|result| refusals::DefiniteRefusal::of(&result.err().unwrap()).unwrap())
            .map(|refusal| refusal.is_suspension)
            .collect();
        assert_eq!(found, [false, true]);
    }

    #[tokio::test]
    async fn send_after_another_error_sends_no_csrs() {
        let batch = batch(WorkloadKeyType::EcP256).await;
        let (channel, calls) = server(Code::PermissionDenied);
        let error = Sender::default()
            .send(channel, &batch, 1)
            .await
            .err()
            .unwrap();
        assert_eq!(error.message(), "keys");
        assert_eq!(calls.lock().unwrap().len(), 1);
    }

    #[tokio::test]
    async fn generate_each_key_type_both_requests_have_the_same_keys() {
        for (name, kind) in [
            ("ec-p256", KeyKind::EcP256),
            ("EC-P384", KeyKind::EcP384),
            ("rsa-2048", KeyKind::Rsa { bits: 2048 }),
        ] {
            let batch = batch(name.parse().unwrap()).await;
            let (keys, csrs) = (batch.with_public_keys().keys, batch.with_csrs().unwrap());
            assert_eq!((keys.len(), csrs.params.len()), (2, 2));
            for (key, item) in keys.iter().zip(csrs.params) {
                let csr = Csr::parse(&item.csr).unwrap();
                csr.verify_signature().unwrap();
                assert_eq!(csr.public_key().spki_der(), key.public_key);
                assert_eq!(item.entry_id, key.entry_id);
                assert_eq!(csr.public_key().kind(), kind);
            }
        }
    }
}
