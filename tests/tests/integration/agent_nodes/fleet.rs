//! Workloads whose requests make their agent call the cluster.

use std::time::{Duration, Instant};

use anyhow::ensure;
use chancery_api::workload::JwtsvidRequest;
use chancery_api::workload::spiffe_workload_api_client::SpiffeWorkloadApiClient;
use chancery_tests::cluster::LIMIT;
use chancery_tests::host::Host;
use chancery_tests::workload::request;
use tonic::transport::Channel;

/// A process of this user that requests JWT-SVIDs.
pub(crate) struct Workload {
    client: SpiffeWorkloadApiClient<Channel>,
    asked: usize,
}

impl Workload {
    /// Connects to the agent of a host once it serves.
    pub(crate) async fn on(host: &Host) -> anyhow::Result<Self> {
        Ok(Self {
            client: SpiffeWorkloadApiClient::new(host.serves().await?),
            asked: 0,
        })
    }

    /// Requests a JWT-SVID for a new audience, so that a node has to sign it; returns the latency.
    pub(crate) async fn sign(&mut self) -> anyhow::Result<Duration> {
        self.asked += 1;
        let asked = JwtsvidRequest {
            audience: vec![format!("audience-{}", self.asked)],
            spiffe_id: String::new(),
        };
        let began = Instant::now();
        let answer = self
            .client
            .fetch_jwtsvid(request(asked))
            .await?
            .into_inner();
        ensure!(answer.svids.len() == 1, "{answer:?}");
        Ok(began.elapsed())
    }

    /// Calls [`Self::sign`] once this user has an identity.
    pub(crate) async fn first(&mut self) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            match self.sign().await {
                Ok(_) => return Ok(()),
                Err(error) if began.elapsed() > LIMIT => return Err(error),
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    }
}
