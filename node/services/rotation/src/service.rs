//! Starts, shows and cancels a rotation.

use chancery_admission::call::permit;
use chancery_api::chancery::rotation::v1 as api;
use chancery_api::chancery::rotation::v1::rotation_server::Rotation as RotationApi;
use chancery_cluster::state_handle::breach_status;
use chancery_grpc_service::grpc_service;
use chancery_inspect::downstream_keys;
use chancery_issuance::authority::plan::has_own_roots;
use chancery_raft_store::command::{BeginRotation, Command, EndRotation, FEATURE_LEVEL};
use chancery_raft_store::model::{
    AuthorityKind, AuthorityStatus, ConfirmedServer, Rotation, RotationEnd, RotationReason,
};
use chancery_raft_store::{Actor, Directory, Refusal};
use tonic::{Request, Response, Status};

use crate::{RotationService, preview, progress, repeat};

#[grpc_service]
impl RotationApi for RotationService {
    async fn preview(
        &self,
        request: Request<api::Selection>,
    ) -> Result<Response<api::Plan>, Status> {
        let is_administrator = permit(&request)?.is_administrator();
        self.state.ensure_latest().await?;
        let facts = self.local_facts();
        let directory = self.state.local();
        let begin = self.command(&directory, request.get_ref(), permit(&request)?.actor())?;
        let mut plan = preview::plan(&directory, &facts, &begin, &self.peer_address);
        if begin.reason() == RotationReason::Compromised && is_administrator {
            plan.recent = preview::recent(&directory, &facts);
        }
        if let Some(open) = repeat::undecided(&directory, &begin, &request.get_ref().restart) {
            // `Start` refuses this selection, so it interrupts nobody and asks for no confirmation.
            plan.disrupted.clear();
            plan.unconfirmed_servers.clear();
            plan.id = open.id;
            plan.warnings.push(open.advice);
        }
        Ok(Response::new(plan))
    }

    async fn start(
        &self,
        request: Request<api::StartRequest>,
    ) -> Result<Response<api::Progress>, Status> {
        let actor = permit(&request)?.actor();
        self.state.ensure_latest().await?;
        self.state
            .consensus()
            .check_feature_level(FEATURE_LEVEL)
            .map_err(|upgrade| {
                Status::failed_precondition(format!(
                    "a rotation needs a finished upgrade: {upgrade}"
                ))
            })?;
        let (asked, time) = (request.get_ref(), self.state.cluster_time());
        let restart = asked.selection.as_ref().map_or("", |one| &one.restart);
        let begin = {
            let directory = self.state.local();
            let mut begin = self.command(
                &directory,
                &asked.selection.clone().unwrap_or_default(),
                actor,
            )?;
            (begin.actor, begin.force_after) = (Some(actor.clone()), asked.force_after_seconds);
            begin.pin_changed = asked.pin_changed;
            if begin.reason() == RotationReason::Compromised {
                directory
                    .check_decider(self.state.consensus().me(), actor)
                    .map_err(|breach| breach_status(&breach))?;
                if let Some(open) = repeat::undecided(&directory, &begin, restart) {
                    return Err(open.refusal());
                }
                if asked.pin_changed {
                    refuse_pin_of_department(&directory)?;
                }
                // An earlier attempt of this call may still be on its way to the log.
                let last = directory.rotations().last.as_ref();
                begin.follows = Some(last.map_or(0, |last| last.sequence));
                let mut unconfirmed =
                    preview::unconfirmed_servers(&directory, time, &begin, &self.peer_address);
                unconfirmed.retain(|server| !asked.confirmed_servers.contains(server));
                refuse_unconfirmed(&unconfirmed)?;
                if begin.force_after.is_none()
                    && preview::joined(&directory, &begin).is_none()
                    && let Some(hosts) = preview::hosts_without_key(&directory, time, &begin)
                {
                    return Err(Status::failed_precondition(format!(
                        "nothing has changed. {hosts} Or add -force to lock them out."
                    )));
                }
                begin.confirmed = preview::candidates(&directory)
                    .map(ConfirmedServer::of)
                    .collect();
            } else if begin.force_after.is_none() && self.breaks_moving_mesh(&directory, &begin) {
                return Err(Status::failed_precondition(
                    "nothing has changed. istio.extra_roots_file is set, and proxies that still use Istio's own CA would not receive \
                     the new root. Finish the move and remove that key, or add -force",
                ));
            }
            begin
        };
        match self
            .state
            .write(actor, Command::BeginRotation(begin.clone()))
            .await?
            .accepted()
        {
            Ok(_) => self.progress().await,
            Err(Refusal::Conflict) => {
                let open = repeat::undecided(&self.state.local(), &begin, restart);
                Err(match open {
                    Some(open) => open.refusal(),
                    None => Status::failed_precondition(
                        "nothing has changed, because a rotation after a theft is open; `chancery status` shows what it waits for",
                    ),
                })
            }
            Err(refusal @ Refusal::PinUnchanged) => Err(chancery_common_services::status::refused(
                refusal, "rotation",
            )),
            Err(refusal) => Err(Status::aborted(format!(
                "another rotation has begun meanwhile ({refusal:?}); repeat the command"
            ))),
        }
    }

    async fn get_progress(
        &self,
        request: Request<api::GetProgressRequest>,
    ) -> Result<Response<api::Progress>, Status> {
        permit(&request)?;
        self.state.ensure_latest().await?;
        self.progress().await
    }

    async fn cancel(
        &self,
        request: Request<api::CancelRequest>,
    ) -> Result<Response<api::Progress>, Status> {
        let actor = permit(&request)?.actor();
        self.state.ensure_latest().await?;
        let open = self.state.local().rotations().open().cloned();
        let open = open.ok_or_else(|| Status::failed_precondition("no rotation is open"))?;
        let cancel = EndRotation {
            old_up_to: open.old_up_to,
            retires: open.retires,
            cancels: true,
            waived: Vec::new(),
        };
        match self
            .state
            .write(actor, Command::EndRotation(cancel))
            .await?
            .accepted()
        {
            Ok(_) => self.progress().await,
            Err(_) => Err(Status::failed_precondition(match open.reason() {
                RotationReason::Planned => {
                    "a new key signs already, so the rotation cannot be cancelled"
                }
                _ => {
                    "only a planned rotation can be cancelled; this one retires keys that others may have"
                }
            })),
        }
    }
}

impl RotationService {
    async fn progress(&self) -> Result<Response<api::Progress>, Status> {
        let is_open = self.state.local().rotations().open().is_some();
        let facts = if is_open {
            self.survey().await
        } else {
            self.local_facts()
        };
        let directory = self.state.local();
        let last = directory.rotations().last.as_ref();
        let last = last.ok_or_else(|| {
            Status::not_found("no rotation was started in this cluster, or since its restore")
        })?;
        Ok(Response::new(progress::of(&directory, last, &facts)))
    }

    /// Whether the command begins to replace a root that another CA passes on to the proxies of a mesh.
    fn breaks_moving_mesh(&self, directory: &Directory, begin: &BeginRotation) -> bool {
        self.settings.has_moving_mesh
            && begin.kinds().any(|kind| kind == AuthorityKind::X509)
            && has_own_roots(directory.authorities_of(AuthorityKind::X509).map(|a| &**a))
            && preview::joined(directory, begin).is_none()
    }

    /// The command for a selection, without what only the caller can add.
    fn command(
        &self,
        directory: &Directory,
        selection: &api::Selection,
        caller: &Actor,
    ) -> Result<BeginRotation, Status> {
        let reason = match (selection.compromised, selection.file_keys) {
            (true, _) => RotationReason::Compromised,
            (false, true) => RotationReason::FileKeys,
            (false, false) => RotationReason::Planned,
        };
        if directory
            .authorities_of(AuthorityKind::X509)
            .next()
            .is_none()
        {
            return Err(Status::unavailable("server is initializing"));
        }
        let unknown = || Status::invalid_argument("kind must be x509, jwt, wit, wag or access");
        let named = selection
            .kinds
            .iter()
            .map(|name| AuthorityKind::from_name(name).ok_or_else(unknown));
        let named = named.collect::<Result<Vec<_>, _>>()?;
        let kinds = AuthorityKind::ALL.into_iter().filter(|kind| {
            (named.is_empty() || named.contains(kind))
                && directory.authorities_of(*kind).next().is_some()
                // A disabled kind signs nothing, but its key is still trusted.
                && (reason != RotationReason::Planned || self.issuer.issues(*kind))
        });
        let mut begin = BeginRotation {
            reason: reason.into(),
            retires: selection.retire,
            kinds: kinds.map(i32::from).collect(),
            // A remote caller may have reached any server, also the thief's.
            called_node: match caller.is_local() {
                true => self.state.consensus().me(),
                false => 0,
            },
            ..BeginRotation::default()
        };
        if begin.kinds.is_empty() {
            return Err(Status::failed_precondition(
                "the cluster has no authority of this kind",
            ));
        }
        if !selection.resume.is_empty() {
            let is_named = |last: &&Rotation| {
                last.id(directory.cluster()) == selection.resume
                    && last.end() != RotationEnd::Cancelled
            };
            let last = directory
                .rotations()
                .last
                .as_ref()
                .filter(is_named)
                .filter(|last| last.is_after_theft() || !selection.compromised);
            let last = last.ok_or_else(|| Status::invalid_argument(
                "-resume is not the ID of this cluster's last rotation; repeat the command without it",
            ))?;
            let has_server = |id: &String| {
                let mut paths = last.downstream.iter();
                paths.any(|path| directory.spiffe_id(path) == *id)
            };
            let has_kinds = named.is_empty() || begin.kinds.iter().all(|k| last.kinds.contains(k));
            if !has_kinds || !selection.downstream_ids.iter().all(has_server) {
                return Err(Status::invalid_argument(
                    "the rotation of -resume does not cover all that -kind and -downstream name; leave out -resume to begin a new one",
                ));
            }
            return Ok(BeginRotation {
                resumes: last.sequence,
                kinds: last.kinds.clone(),
                ..begin
            });
        }
        let signs_from_file = |kind: &AuthorityKind| {
            let mut all = directory.authorities_of(*kind);
            self.issuer.issues(*kind)
                && all.any(|a| a.has_file_key() && a.status() == AuthorityStatus::Active)
        };
        if reason == RotationReason::FileKeys && AuthorityKind::ALL.iter().any(signs_from_file) {
            return Err(Status::failed_precondition(
                "a server still signs with a key in a file; configure the HSM on every server, then run `chancery \
                 localauthority migrate shared`, or `chancery rotate` if each has its own token",
            ));
        }
        if !selection.downstream_ids.is_empty() && !selection.compromised
            || selection.downstream_ids.len() > Rotation::DOWNSTREAM_MAX
        {
            return Err(Status::invalid_argument(format!(
                "-downstream needs -compromised, and takes at most {} SPIFFE IDs",
                Rotation::DOWNSTREAM_MAX
            )));
        }
        for id in &selection.downstream_ids {
            begin
                .downstream
                .push(downstream_path(directory, id, self.state.own_clock())?);
        }
        Ok(begin)
    }
}

/// The path of a downstream server whose published keys this cluster can revoke.
fn downstream_path(directory: &Directory, id: &str, now: i64) -> Result<String, Status> {
    let path = id
        .strip_prefix(&directory.spiffe_id(""))
        .unwrap_or_default();
    // A rotation that continues may already have removed all records of the server.
    let is_named = directory
        .rotations()
        .open()
        .is_some_and(|open| open.downstream.iter().any(|named| named == path));
    if is_named || downstream_keys::holders(directory, now).contains(path) {
        Ok(path.to_owned())
    } else if directory
        .departments()
        .of_server(path)
        .is_some_and(|department| department.is_isolated())
    {
        Err(Status::failed_precondition(format!(
            "{id:.256} belongs to an isolated department, whose keys this cluster cannot revoke; run `chancery rotate -compromised` in that department's cluster"
        )))
    } else if directory.downstream_entry(path).is_some() {
        Ok(path.to_owned())
    } else {
        Err(Status::not_found(format!(
            "{id:.256} is not the SPIFFE ID of a downstream server; `chancery cluster children` lists them"
        )))
    }
}

/// `-pinChanged` does not reach a department, whose rotation would still wait after this one has ended.
fn refuse_pin_of_department(directory: &Directory) -> Result<(), Status> {
    let mut owed = directory.rotations().owed.iter();
    match owed.any(|owed| !owed.awaits_pin && !owed.agent_paths.is_empty()) {
        true => Err(Status::failed_precondition(
            "nothing has changed. -pinChanged is about this cluster's HSM, but the stolen server is a department's. Run this command \
             in that department's cluster; the rotation here then begins by itself",
        )),
        false => Ok(()),
    }
}

fn refuse_unconfirmed(servers: &[api::Server]) -> Result<(), Status> {
    if servers.is_empty() {
        return Ok(());
    }
    let names = Vec::from_iter(
        servers
            .iter()
            .map(|s| format!("node {} ({})", s.node_id, s.peer_address)),
    );
    let flags = String::from_iter(
        servers
            .iter()
            .map(|s| format!(" -confirmServer {}", s.node_id)),
    );
    Err(Status::failed_precondition(format!(
        "nothing has changed. The thief may have added or moved these servers, and they would receive the new keys: {}. \
         Run `chancery lock -server` for each that is not yours, and confirm the others:{flags}",
        names.join(", ")
    )))
}
