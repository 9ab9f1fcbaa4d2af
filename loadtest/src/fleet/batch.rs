//! Requests X.509-SVIDs by SPIRE's method or by Chancery's.

use std::time::Duration;

use chancery_api::chancery::signing::v1::signing_client::SigningClient;
use chancery_api::chancery::signing::v1::{BatchSignX509svidRequest, EntryKey};
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_api::spire::api::server::svid::v1::{BatchNewX509svidRequest, NewX509svidParams};
use chancery_api::spire::api::types::X509svid;
use chancery_client::{seen, wire};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::CertificateRequests;
use crate::fault::Fault;
use crate::scenario::Api;

/// The request of one call.
pub enum Batch {
    /// For [`Api::Spire`].
    Csrs(BatchNewX509svidRequest),
    /// For [`Api::Chancery`].
    Keys(BatchSignX509svidRequest),
}

impl Batch {
    /// A request for the entries with these ids.
    ///
    /// # Errors
    /// Key generation failed.
    pub fn new<'a>(
        api: Api,
        requests: &CertificateRequests,
        entries: impl Iterator<Item = &'a String>,
    ) -> Result<Self, Status> {
        match api {
            Api::Spire => {
                let params = entries.map(|entry| {
                    Ok(NewX509svidParams {
                        entry_id: entry.clone(),
                        csr: requests.take()?,
                    })
                });
                let params = params.collect::<Result<_, Status>>()?;
                Ok(Self::Csrs(BatchNewX509svidRequest { params }))
            }
            Api::Chancery => {
                let keys = entries.map(|entry| {
                    Ok(EntryKey {
                        entry_id: entry.clone(),
                        public_key: requests.take_public_key()?,
                    })
                });
                let keys = keys.collect::<Result<_, Status>>()?;
                Ok(Self::Keys(BatchSignX509svidRequest { keys }))
            }
        }
    }

    /// Sends the request with the deadline `timeout`. Returns the SVIDs in its order.
    ///
    /// # Errors
    /// The call failed, or the server refused an SVID.
    pub async fn send(&self, channel: Channel, timeout: Duration) -> Result<Vec<X509svid>, Status> {
        let (expected, response) = match self {
            Self::Csrs(message) => {
                let request = wire::request(message.clone(), timeout);
                let response = SvidClient::new(channel).batch_new_x509svid(request).await;
                (message.params.len(), response?)
            }
            Self::Keys(message) => {
                // The fleet's entries keep their identities, so any state that has them is new enough.
                let request = seen::with_index(wire::request(message.clone(), timeout), 1);
                let response = SigningClient::new(channel)
                    .batch_sign_x509svid(request)
                    .await;
                (message.keys.len(), response.map_err(explain)?)
            }
        };
        let results = response.into_inner().results;
        if results.len() != expected {
            let returned = results.len();
            let text = format!("{expected} SVIDs were requested, {returned} returned");
            return Err(Status::internal(text));
        }
        let svids = results.into_iter().map(|result| {
            let refusal = || Fault::item(result.status.as_ref());
            result.svid.ok_or_else(refusal)
        });
        svids.collect()
    }
}

/// Unlike an agent, a measurement does not fall back to SPIRE's method.
fn explain(status: Status) -> Status {
    match status.code() {
        Code::Unimplemented => Status::unimplemented(
            "the server does not sign public keys without a CSR; use --set api=spire",
        ),
        _ => status,
    }
}
