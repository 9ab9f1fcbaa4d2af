//! `chancery.rotation.v1`: replaces the authorities of all nodes, with the steps of [`ManualRotation`].
//!
//! | module | what it does |
//! | --- | --- |
//! | `selection` | selects the authorities to replace |
//! | `successors` | prepares, publishes and activates their successors |
//! | `distrust` | marks them as compromised, taints and revokes them |
//! | `published` | taints and revokes the token keys of a stolen downstream server |
//! | `downstream` | waits until downstream clusters have dropped a stolen root |
//! | `estate` | waits for the parent of an isolated department |
//! | `platforms` | the time that CI jobs need to receive a new root |
//! | `date_jump` | warns, or stops, if the date may be wrong |
//! | `effect` | names what stays trusted, and the users that the rotation interrupts |
//! | `absent_hosts` | names the hosts that have missed the new root or the revocation |
//! | `owner` | takes a step on the node that has the key |
//!
//! All state of a rotation is in the records of the authorities. Each call reads them after a barrier, so it can be
//! repeated on any node.

mod absent_hosts;
mod date_jump;
mod distrust;
mod downstream;
mod effect;
mod estate;
mod owner;
mod platforms;
mod published;
mod selection;
mod successors;

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_admission::call::permit;
use chancery_api::chancery::rotation::v1 as api;
use chancery_api::chancery::rotation::v1::rotation_server::Rotation;
use chancery_cluster::peer_channels::PeerChannels;
use chancery_cluster::state_handle::StateHandle;
use chancery_grpc_service::grpc_service;
use chancery_inspect::Reports;
use chancery_issuance::authority::{Issuer, ManualRotation};
use chancery_issuance::ledger::Ledger;
use chancery_issuance::upstream::parent::Parent;
use chancery_raft_store::Actor;
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus};
use tonic::{Request, Response, Status};

pub use self::owner::PeerService;

/// Holders or clusters that one line names.
const NAMED_MAX: usize = 10;

/// Answers administrators. Cheap to clone.
#[derive(Clone)]
pub struct RotationService {
    /// Replicated state.
    pub state: StateHandle,
    /// Connects to the members.
    pub channels: PeerChannels,
    /// Knows which kinds are enabled.
    pub issuer: Issuer,
    /// Takes the steps.
    pub manual: ManualRotation,
    /// Knows the holders.
    pub ledger: Ledger,
    /// Knows which agents are connected.
    pub reports: Reports,
    /// Seconds within which partners fetch the bundle.
    pub refresh_hint: u32,
    /// Seconds within which kubelets update this cluster's ConfigMaps with the bundle.
    pub bundle_sync_seconds: u32,
    /// The parent of an isolated department. Only the service for administrators needs it.
    pub isolated_parent: Option<Arc<Parent>>,
}

/// The earliest stage with something missing is that of the whole kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Publishing,
    Replacing,
    /// Comes late, because the rotation continues without a node that cannot prepare.
    Preparing,
    Blocked,
    Done,
}

/// One call of `Advance`.
struct Pass<'a> {
    service: &'a RotationService,
    actor: &'a Actor,
    request: &'a api::AdvanceRequest,
    kind: AuthorityKind,
    ids: BTreeSet<&'a String>,
    stage: Stage,
    progress: api::Progress,
}

#[grpc_service]
impl Rotation for RotationService {
    async fn get_plan(
        &self,
        request: Request<api::GetPlanRequest>,
    ) -> Result<Response<api::Plan>, Status> {
        permit(&request)?;
        self.state.ensure_latest().await?;
        selection::plan(self, request.get_ref()).map(Response::new)
    }

    async fn advance(
        &self,
        request: Request<api::AdvanceRequest>,
    ) -> Result<Response<api::Progress>, Status> {
        let replaced = request.get_ref().replaced.clone().unwrap_or_default();
        let mut pass = Pass {
            service: self,
            actor: permit(&request)?.actor(),
            request: request.get_ref(),
            kind: kind_named(&replaced.kind)?,
            ids: replaced.authority_ids.iter().collect(),
            stage: Stage::Done,
            progress: api::Progress::default(),
        };
        self.state.ensure_latest().await?;
        if pass.request.compromised {
            pass.mark_compromised().await?;
        }
        if !pass.stops_for_date_jump() {
            pass.take_steps().await?;
        }
        let stage = match pass.stage {
            Stage::Preparing => "preparing",
            Stage::Publishing => "publishing",
            Stage::Replacing => "replacing",
            Stage::Blocked => "blocked",
            Stage::Done => "done",
        };
        Ok(Response::new(api::Progress {
            stage: stage.to_owned(),
            ..pass.progress
        }))
    }
}

impl RotationService {
    fn manual(&self, actor: &Actor, force: bool) -> ManualRotation {
        match force {
            true => self.manual.by(actor).forced(),
            false => self.manual.by(actor),
        }
    }
}

impl Pass<'_> {
    async fn take_steps(&mut self) -> Result<(), Status> {
        self.advance_successors().await;
        if self.request.compromised {
            self.distrust_published().await;
        }
        // A taint before the activation would make agents renew twice.
        if (self.request.compromised || self.request.revoke) && self.stage != Stage::Publishing {
            self.service.state.ensure_latest().await?;
            self.distrust().await?;
        }
        Ok(())
    }

    /// The authorities to replace that have one of these statuses now.
    fn replaced(&self, statuses: &[AuthorityStatus]) -> Vec<Arc<Authority>> {
        let mut all = self.service.state.local().authorities(self.kind);
        all.retain(|a| self.ids.contains(&a.id) && statuses.contains(&a.status()));
        all
    }

    fn did(&mut self, step: &str, id: &str, node_id: u64) {
        self.progress.steps.push(match node_id {
            0 => format!("{step} {id}"),
            node => format!("{step} {id} of node {node}"),
        });
    }

    fn waits(&mut self, stage: Stage, reason: String) {
        self.stage = self.stage.min(stage);
        if !self.progress.missing.contains(&reason) {
            self.progress.missing.push(reason);
        }
    }
}

fn kind_named(name: &str) -> Result<AuthorityKind, Status> {
    AuthorityKind::from_name(name)
        .ok_or_else(|| Status::invalid_argument("kind must be x509, jwt, wit, wag or access"))
}

/// The first names, and the number of the others.
fn list(names: impl ExactSizeIterator<Item = String>) -> String {
    let others = names.len().saturating_sub(NAMED_MAX);
    let more = (others > 0).then(|| format!("and {others} more"));
    Vec::from_iter(names.take(NAMED_MAX).chain(more)).join(", ")
}
