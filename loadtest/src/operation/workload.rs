//! Operations of workloads: calls to the Workload API of an agent.

use std::sync::Arc;

use chancery_api::workload::JwtsvidRequest;
use chancery_base::environment;
use chancery_client::workload::{Client, ClientError, Socket};
use tonic::Status;

use crate::scenario::{Operation, Scenario};

/// Calls one method, each time over a new connection, as a workload does that starts.
pub struct Fetch {
    socket: Socket,
    is_jwt: bool,
    audiences: usize,
    /// Random, so that an agent has cached nothing for the audiences of this measurement.
    run: u32,
}

impl Fetch {
    /// Prepares the operation `of`, and performs it once.
    ///
    /// # Errors
    /// The agent does not answer, or has no SVID for this process.
    pub async fn prepare(
        of: Operation,
        socket: &Socket,
        scenario: &Scenario,
    ) -> Result<Self, Status> {
        let fetch = Self {
            socket: socket.clone(),
            is_jwt: of == Operation::FetchJwt,
            audiences: scenario.audiences,
            run: u32::from_le_bytes(environment::random()),
        };
        let first = tokio::time::timeout(scenario.timeout, fetch.perform(usize::MAX)).await;
        first.unwrap_or_else(|_| Err(super::timed_out(scenario.timeout)))?;
        Ok(fetch)
    }

    /// Performs the operation with this number.
    ///
    /// # Errors
    /// The call failed, or its response has no SVID.
    pub async fn perform(&self, number: usize) -> Result<(), Status> {
        match self.count_svids(number).await {
            Ok(0) => Err(Status::internal("the response has no SVID")),
            Ok(_) => Ok(()),
            Err(ClientError::Refused(status)) => Err(*status),
            // With a source, it counts as unreachable.
            Err(error) => {
                let mut status = Status::unavailable(error.to_string());
                status.set_source(Arc::new(error));
                Err(status)
            }
        }
    }

    async fn count_svids(&self, number: usize) -> Result<usize, ClientError> {
        let mut client = Client::connect(&self.socket).await?;
        if !self.is_jwt {
            return Ok(client.x509_svids().await?.svids.len());
        }
        let audience = number.checked_rem(self.audiences).unwrap_or(number);
        let request = JwtsvidRequest {
            audience: vec![format!("chancery-load-{:08x}-{audience}", self.run)],
            ..JwtsvidRequest::default()
        };
        Ok(client.jwt_svids(request).await?.svids.len())
    }
}
