//! A `WorkloadAttestor` plugin. Its name is the type of its selectors.

use chancery_api::spiffe::broker::WorkloadPidReference;
use chancery_identity::selector::Selector;
use chancery_plugin::Plugin;
use chancery_plugin::sdk::agent::workload_attestor::workload_attestor_client::WorkloadAttestorClient;
use chancery_plugin::sdk::agent::workload_attestor::{AttestReferenceRequest, AttestRequest};
use prost::Message as _;
use prost_types::Any;
use tonic::{Code, Request, Status};

use crate::workload::broker::PID_REFERENCE;

#[derive(Clone)]
pub(crate) struct External(pub(crate) Plugin);

impl External {
    /// Attests a process. A plugin may implement either method of the SDK.
    pub(super) async fn attest(&self, pid: i32) -> Result<Vec<Selector>, Status> {
        let call = self.0.call(async |channel| {
            let mut client = WorkloadAttestorClient::new(channel);
            client.attest(AttestRequest { pid }).await
        });
        match call.await {
            Err(status) if status.code() == Code::Unimplemented => {
                let reference = Any {
                    type_url: PID_REFERENCE.into(),
                    value: WorkloadPidReference { pid }.encode_to_vec(),
                };
                self.attest_reference(reference, None).await
            }
            response => self.selectors(response?.into_inner().selector_values),
        }
    }

    /// Attests what a broker refers to. `Unimplemented` if the plugin does not know the type.
    pub(crate) async fn attest_reference(
        &self,
        reference: Any,
        broker: Option<&str>,
    ) -> Result<Vec<Selector>, Status> {
        let reference = Some(reference);
        let mut request = Request::new(AttestReferenceRequest { reference });
        if let Some(id) = broker.and_then(|id| id.parse().ok()) {
            let metadata = request.metadata_mut();
            metadata.insert("spire-agent-broker-caller-id", id);
        }
        let call = self.0.call(async |channel| {
            let mut client = WorkloadAttestorClient::new(channel);
            client.attest_reference(request).await
        });
        self.selectors(call.await?.into_inner().selector_values)
    }

    fn selectors(&self, values: Vec<String>) -> Result<Vec<Selector>, Status> {
        let selectors = values.into_iter().map(|v| Selector::new(self.0.name(), v));
        let selectors: Result<_, _> = selectors.collect();
        selectors.map_err(|error| self.0.invalid(error))
    }
}
