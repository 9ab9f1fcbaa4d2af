//! `chancery.settings.v1`, and the comparison in the background.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chancery_admission::call::permit;
use chancery_api::chancery::settings::v1 as api;
use chancery_api::chancery::settings::v1::settings_peer_client::SettingsPeerClient;
use chancery_api::chancery::settings::v1::settings_peer_server::SettingsPeer;
use chancery_api::chancery::settings::v1::settings_server::Settings;
use chancery_base::environment::next_tick;
use chancery_cluster::peer_channels::PeerChannels;
use chancery_cluster::server::PeerServer;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::server::{LISTENER_MISSING, SETTINGS_DIFFER};
use chancery_grpc_service::grpc_service;
use futures::future::join_all;
use tonic::{Request, Response, Status};

use crate::{OwnSettings, compare};

/// A member that takes longer counts as missed.
const ASK_LIMIT: Duration = Duration::from_secs(5);
const COMPARE_INTERVAL: Duration = Duration::from_secs(1);

/// Answers administrators. Cheap to clone.
#[derive(Clone)]
pub struct SettingsService {
    /// Knows the members.
    pub state: StateHandle,
    /// Connects to them.
    pub channels: PeerChannels,
    /// The settings of this node.
    pub own: Arc<OwnSettings>,
}

impl SettingsService {
    /// Keeps `settings_differ` and `listener_missing` up to date. Members are asked only when a digest in
    /// their status changes, and only by the one with the lowest ID. Never returns.
    pub async fn compare(self) {
        let (me, mut compared) = (self.state.consensus().me(), BTreeMap::new());
        loop {
            next_tick(COMPARE_INTERVAL).await;
            let own = self.own.values().digest();
            let digests: BTreeMap<_, _> = self
                .state
                .members()
                .statuses()
                .into_iter()
                .map(|(id, status)| (id, status.settings_digest))
                .filter(|(_, digest)| !digest.is_empty())
                .chain([(me, own)])
                .collect();
            if digests.keys().next() != Some(&me) {
                SETTINGS_DIFFER.replace([]);
                LISTENER_MISSING.replace([]);
                compared.clear();
            } else if digests != compared {
                let nodes = self.values_of(digests.keys().copied().collect()).await;
                SETTINGS_DIFFER.replace(compare::differences(&compare::merge(&nodes, true)));
                LISTENER_MISSING.replace(compare::missing_listeners(&nodes));
                compared = digests;
                compared.retain(|id, _| nodes.contains_key(id));
            }
        }
    }

    fn members(&self) -> Vec<u64> {
        self.state
            .local()
            .members()
            .map(|member| member.node_id)
            .collect()
    }

    async fn values_of(&self, nodes: Vec<u64>) -> BTreeMap<u64, api::OwnSettings> {
        let answers = join_all(nodes.iter().map(|node| in_time(self.values(*node)))).await;
        nodes
            .into_iter()
            .zip(answers)
            .filter_map(|(node, answer)| Some((node, answer.ok()?)))
            .collect()
    }

    async fn values(&self, node: u64) -> Result<api::OwnSettings, Status> {
        if node == self.state.consensus().me() {
            return Ok(self.own.message());
        }
        let (channel, target) = self.channels.to(node)?;
        Ok(SettingsPeerClient::new(channel)
            .get_own(api::GetOwnRequest {
                target: Some(target),
            })
            .await?
            .into_inner())
    }

    async fn reload_on(&self, node: u64, apply: bool, caller: &str) -> api::NodeReload {
        let request = |target| api::ReloadOwnRequest {
            target,
            apply,
            caller: caller.to_owned(),
        };
        let answer = in_time(async {
            if node == self.state.consensus().me() {
                return self.own.reload(request(None)).await;
            }
            let (channel, target) = self.channels.to(node)?;
            Ok(SettingsPeerClient::new(channel)
                .reload_own(request(Some(target)))
                .await?
                .into_inner())
        });
        let missed = |status: Status| api::NodeReload {
            missed: format!("it does not answer ({})", status.message()),
            ..Default::default()
        };
        api::NodeReload {
            node: node.to_string(),
            ..answer.await.unwrap_or_else(missed)
        }
    }
}

#[grpc_service]
impl Settings for SettingsService {
    async fn get_settings(
        &self,
        request: Request<api::GetSettingsRequest>,
    ) -> Result<Response<api::GetSettingsResponse>, Status> {
        permit(&request)?;
        let nodes = self.values_of(self.members()).await;
        Ok(Response::new(api::GetSettingsResponse {
            settings: compare::merge(&nodes, request.get_ref().changed),
            unknown_nodes: self
                .members()
                .iter()
                .filter(|id| !nodes.contains_key(id))
                .map(u64::to_string)
                .collect(),
        }))
    }

    async fn reload(
        &self,
        request: Request<api::ReloadRequest>,
    ) -> Result<Response<api::ReloadResponse>, Status> {
        let (caller, members) = (permit(&request)?.actor().caller(), self.members());
        let mut nodes = join_all(
            members
                .iter()
                .map(|node| self.reload_on(*node, false, caller)),
        )
        .await;
        if !request.get_ref().dry_run && nodes.iter().all(|node| node.problems.is_empty()) {
            nodes = join_all(
                members
                    .into_iter()
                    .zip(nodes)
                    .map(|(node, checked)| async move {
                        if checked.missed.is_empty() {
                            self.reload_on(node, true, caller).await
                        } else {
                            checked
                        }
                    }),
            )
            .await;
        }
        Ok(Response::new(api::ReloadResponse { nodes }))
    }
}

/// Answers the other members.
pub struct PeerService {
    /// Admits them.
    pub peers: PeerServer,
    /// The settings of this node.
    pub own: Arc<OwnSettings>,
}

#[grpc_service]
impl SettingsPeer for PeerService {
    async fn get_own(
        &self,
        request: Request<api::GetOwnRequest>,
    ) -> Result<Response<api::OwnSettings>, Status> {
        self.peers
            .check(&request, request.get_ref().target.as_ref())?;
        Ok(Response::new(self.own.message()))
    }

    async fn reload_own(
        &self,
        request: Request<api::ReloadOwnRequest>,
    ) -> Result<Response<api::NodeReload>, Status> {
        self.peers
            .check(&request, request.get_ref().target.as_ref())?;
        self.own
            .reload(request.into_inner())
            .await
            .map(Response::new)
    }
}

async fn in_time<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    tokio::time::timeout(ASK_LIMIT, call)
        .await
        .unwrap_or_else(|_| Err(Status::deadline_exceeded("timed out")))
}
