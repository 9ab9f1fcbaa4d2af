//! Collects the facts for a plan from the members, and answers their surveys.

use std::collections::BTreeMap;
use std::time::Duration;

use chancery_api::chancery::cluster::v1::BackupStatus;
use chancery_api::chancery::department::v1::estate_client::EstateClient;
use chancery_api::chancery::department::v1::{GetOwnKeysRequest, OwnKeys};
use chancery_api::chancery::rotation::v1 as api;
use chancery_api::chancery::rotation::v1::rotation_peer_client::RotationPeerClient;
use chancery_api::chancery::rotation::v1::rotation_peer_server::RotationPeer;
use chancery_client::servers::request;
use chancery_cluster::server::PeerServer;
use chancery_cluster::state_handle::StateHandle;
use chancery_grpc_service::grpc_service;
use chancery_inspect::Contacts;
use chancery_issuance::authority::plan::has_own_roots;
use chancery_issuance::upstream::parent::Parent;
use chancery_raft_store::model::{AuthorityKind, AuthorityStatus};
use futures::future::join_all;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use crate::RotationService;
use crate::backups::Backups;
use crate::facts::{Facts, Hosts};

/// Time for the members to apply the state of this node.
const APPLY_LIMIT: Duration = Duration::from_secs(1);
/// Time limit of a call to a member or to the parent.
const ASK_LIMIT: Duration = Duration::from_secs(3);
/// Enough for the most agents that a member remembers.
const HOSTS_BYTES_MAX: usize = 64 << 20;
/// Agents that are read under one lock.
const PAGE_SIZE: usize = 4_096;

impl RotationService {
    /// The facts that this node has without asking anybody.
    pub(crate) fn local_facts(&self) -> Facts {
        let (state, mut settings) = (&self.state, self.settings);
        let own = chancery_base::lock(&self.backup).clone();
        let mut backups = vec![own.unwrap_or_else(|| BackupStatus {
            is_in_use: true,
            ..BackupStatus::default()
        })];
        for status in state.members().statuses().into_values() {
            settings.refresh_hint = settings.refresh_hint.max(status.refresh_hint);
            settings.key_cache_seconds = settings.key_cache_seconds.max(status.key_cache_seconds);
            backups.extend(status.backup);
        }
        settings.has_offline_ca &= !has_own_roots(
            state
                .local()
                .authorities_of(AuthorityKind::X509)
                .map(|a| &**a),
        );
        let members = self.ca_keys.provers(state);
        let wrong_clocks = members
            .seen
            .keys()
            .copied()
            .filter(|id| state.members().has_wrong_clock(*id))
            .collect();
        let time = state.cluster_time();
        Facts {
            time,
            settings,
            members,
            wrong_clocks,
            backups: Backups(backups),
            bundle_sequence: state.local().cluster().bundle_sequence,
            has_parent: self
                .upstream
                .as_ref()
                .is_some_and(|tasks| !tasks.upstream().is_ca()),
            ..Facts::default()
        }
    }

    pub(crate) async fn survey(&self) -> Facts {
        let _alone = self.surveying.lock().await;
        let (state, mut facts) = (&self.state, self.local_facts());
        let mut old = BTreeMap::<_, Vec<_>>::new();
        for authority in state
            .local()
            .all_authorities()
            .filter(|a| a.status() == AuthorityStatus::Old)
        {
            old.entry(authority.kind())
                .or_default()
                .push(std::sync::Arc::clone(authority));
        }
        let applied = state.members().applied_everywhere(
            state.registry().applied_index(),
            APPLY_LIMIT,
            state.stale_limit(),
        );
        let holders = join_all(
            old.keys()
                .map(|kind| self.ledger.survey(state.members(), *kind)),
        );
        let at_parent = async {
            let keys = timeout(ASK_LIMIT, own_keys(self.isolated_parent.as_ref()?)).await;
            Some(keys.unwrap_or_else(|_| Err("the parent did not answer".to_owned())))
        };
        let (applied, surveys, hosts, keys_at_parent) =
            tokio::join!(applied, holders, self.survey_hosts(), at_parent);
        let now = facts.time.settled().unix_seconds();
        for (survey, authorities) in surveys.iter().zip(old.values()) {
            facts.unheard.extend(&survey.unheard);
            facts.holders.extend(
                authorities
                    .iter()
                    .map(|a| (a.sequence, survey.holders(&state.local(), a, now))),
            );
        }
        Facts {
            stale_after: Some(applied.after(state.stale_limit()).as_secs().cast_signed() + 1),
            behind: applied.missing.into_iter().collect(),
            hosts,
            keys_at_parent,
            ..facts
        }
    }

    pub(crate) async fn survey_hosts(&self) -> Hosts {
        let ask = async |node: u64| {
            if node == self.state.consensus().me() {
                return own_hosts(&self.state, &self.contacts).await;
            }
            let (channel, target) = self.channels.to(node)?;
            let mut client =
                RotationPeerClient::new(channel).max_decoding_message_size(HOSTS_BYTES_MAX);
            let answer = timeout(
                ASK_LIMIT,
                client.get_hosts(api::GetHostsRequest {
                    target: Some(target),
                }),
            )
            .await;
            Ok(answer
                .map_err(|_| Status::unavailable("no answer"))??
                .into_inner())
        };
        // A member that runs but has not answered may be connected to any host, like one that has just started.
        let reports = join_all(self.state.members().answering().into_iter().map(ask)).await;
        Hosts::new(&Vec::from_iter(
            reports.into_iter().map(Result::unwrap_or_default),
        ))
    }
}

async fn own_keys(parent: &Parent) -> Result<OwnKeys, String> {
    let servers = parent.servers().await.map_err(|error| error.to_string())?;
    let call = |channel| async move {
        EstateClient::new(channel)
            .get_own_keys(request(GetOwnKeysRequest {}))
            .await
    };
    let response = servers
        .call(call)
        .await
        .map_err(|status| status.message().to_owned())?;
    Ok(response.into_inner())
}

/// On a thread of its own: a large fleet must not delay consensus, whose runtime serves the peers.
async fn own_hosts(state: &StateHandle, contacts: &Contacts) -> Result<api::HostBundles, Status> {
    let (state, contacts) = (state.clone(), contacts.clone());
    let read = move || {
        let (mut hosts, mut after) = (Vec::new(), 0);
        loop {
            let page = Vec::from_iter(state.local().agents_after(after).take(PAGE_SIZE).cloned());
            let Some(last) = page.last() else {
                return api::HostBundles {
                    up_seconds: contacts.up_seconds(),
                    hosts,
                };
            };
            after = last.sequence;
            hosts.extend(page.iter().filter_map(|agent| contacts.bundle_of(agent)));
        }
    };
    tokio::task::spawn_blocking(read)
        .await
        .map_err(|error| Status::internal(error.to_string()))
}

/// Answers the other members.
pub struct PeerService {
    /// Admits them.
    pub peers: PeerServer,
    /// Replicated state.
    pub state: StateHandle,
    /// The hosts that have called this node.
    pub contacts: Contacts,
}

#[grpc_service]
impl RotationPeer for PeerService {
    async fn get_hosts(
        &self,
        request: Request<api::GetHostsRequest>,
    ) -> Result<Response<api::HostBundles>, Status> {
        self.peers
            .check(&request, request.get_ref().target.as_ref())?;
        own_hosts(&self.state, &self.contacts)
            .await
            .map(Response::new)
    }
}
