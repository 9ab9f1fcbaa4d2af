//! Copies of shared keys that are in files or in memory.
//!
//! A member that lacks a key asks the others for it. The answer never has the key: the other member sends it over a
//! new connection to the asking member's recorded address and pinned key.
//! A thief with a peer key must therefore first change that address, which is replicated and audited.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chancery_api::chancery::rotation::v1 as api;
use chancery_api::chancery::rotation::v1::key_copies_client::KeyCopiesClient;
use chancery_api::chancery::rotation::v1::key_copies_server::KeyCopies;
use chancery_base::backoff::Backoff;
use chancery_cluster::addresses::MemberFinder;
use chancery_cluster::peer_channels::PeerChannels;
use chancery_cluster::server::PeerServer;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::authorities::CA_KEY_MISSING;
use chancery_grpc_service::grpc_service;
use chancery_hsm::{KeyRef, PublicKeyInfo, SignerError};
use chancery_raft_store::model::{Authority, AuthorityStatus, Member, MemberRole};
use chancery_raft_store::{ChangeKind, Directory};
use tokio::time::{Instant, timeout};
use tonic::{Code, Request, Response, Status};
use zeroize::Zeroizing;

use super::ca_keys::{CaKeys, key_ref};
use super::feed::change;
use super::lasting::Lasting;
use super::plan::Provers;

/// Time limit for a member to send a key.
const SEND_LIMIT: Duration = Duration::from_secs(3);
/// Pause between attempts to fetch a key.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The same for a key that is lost, or no longer signs.
const SLOW_RETRY_PAUSE: Duration = Duration::from_secs(10);
/// The same for a key that this node receives and cannot store. Each attempt is an event in the sender's admin log.
const STORE_BACKOFF: Backoff = Backoff::new(RETRY_PAUSE, Duration::from_secs(30));
/// Begins the error for such a key.
const NOT_STORED: &str = "the key cannot be stored";

/// Fetches the keys that this node lacks.
pub struct KeyCopier {
    /// Replicated state.
    pub state: StateHandle,
    /// This node's keys.
    pub ca_keys: CaKeys,
    /// Connects to the members.
    pub channels: PeerChannels,
}

/// The last attempt to fetch a key.
struct Failure {
    /// `None` if the key is lost.
    why: Option<String>,
    again_at: Instant,
    /// How often the key has arrived, and could not be stored.
    not_stored: u32,
}

impl KeyCopier {
    /// Never returns.
    pub async fn run(self) {
        let mut feed = self.state.registry().subscribe_to_cluster();
        let clock = self.state.consensus().clock();
        let mut condition = Lasting::new(&CA_KEY_MISSING, clock.boottime());
        let mut failures = BTreeMap::<String, Failure>::new();
        loop {
            let wanted = self.wanted();
            failures.retain(|id, _| wanted.iter().any(|a| a.id == *id));
            let is_due = |a: &&Arc<Authority>| {
                failures
                    .get(&a.id)
                    .is_none_or(|f| f.again_at <= Instant::now())
            };
            // One after the other, because each needs a connection.
            for authority in Vec::from_iter(wanted.iter().filter(is_due)) {
                let not_stored = failures.get(&authority.id).map_or(0, |f| f.not_stored);
                match self.fetch(authority, not_stored).await {
                    Ok(()) => drop(failures.remove(&authority.id)),
                    Err(failure) => drop(failures.insert(authority.id.clone(), failure)),
                }
                let lost = failures
                    .iter()
                    .filter(|(_, f)| f.why.is_none())
                    .map(|(id, _)| id.clone());
                *chancery_base::lock(&self.ca_keys.lost_copies) = lost.collect();
                self.ca_keys.copies_changed.notify_one();
            }
            let causes = wanted
                .iter()
                .filter(|a| a.status() != AuthorityStatus::Old)
                .filter_map(|a| {
                    let (kind, why) = (a.kind().title(), failures.get(&a.id)?.why.as_ref()?);
                    Some((
                        kind.to_owned(),
                        format!(
                            "this server lacks the key of {kind} authority {}: {why}",
                            a.id
                        ),
                    ))
                });
            condition.update(clock.boottime(), causes);
            let changed = change(&mut feed, |kind| {
                matches!(kind, ChangeKind::AuthoritySet(_))
            });
            match failures.is_empty() {
                true => changed.await,
                false => drop(timeout(RETRY_PAUSE, changed).await),
            }
        }
    }

    /// The authorities whose keys this node should have and lacks, the newest first.
    fn wanted(&self) -> Vec<Arc<Authority>> {
        let now = self.state.settled_clock();
        let directory = self.state.local();
        let is_needed = |a: &Authority| {
            a.status() != AuthorityStatus::Revoked && !a.tainted && now < a.expires_at
        };
        let lacking = directory
            .all_authorities()
            .filter(|a| is_needed(a) && self.ca_keys.lacks_copy(a));
        let mut wanted = Vec::from_iter(lacking.cloned());
        wanted.sort_by_key(|a| std::cmp::Reverse(a.sequence));
        wanted
    }

    /// `not_stored` is that of the last [`Failure`].
    async fn fetch(&self, authority: &Authority, not_stored: u32) -> Result<(), Failure> {
        let failed = |why: Option<String>| Failure {
            again_at: Instant::now()
                + match why.is_some() && authority.status() != AuthorityStatus::Old {
                    true => RETRY_PAUSE,
                    false => SLOW_RETRY_PAUSE,
                },
            why,
            not_stored,
        };
        if self.ca_keys.signer().copies().is_none() {
            let why = "its key backend cannot store it; add [keys.disk] to its configuration, or run `chancery \
                       localauthority migrate shared` if all servers have the HSM";
            return Err(failed(Some(why.to_owned())));
        }
        let (me, answering) = (
            self.state.consensus().me(),
            self.state.members().answering(),
        );
        let mut others = Vec::from_iter(
            self.state
                .local()
                .members()
                .map(|m| m.node_id)
                .filter(|id| *id != me),
        );
        others.sort_by_key(|id| (!answering.contains(id), !authority.proved_by.contains(id)));
        let (mut errors, mut is_refused) = (Vec::new(), false);
        for node in &others {
            match self.ask(*node, authority).await {
                Ok(()) => return Ok(()),
                Err(status) if status.code() == Code::NotFound => {}
                // Another member's copy would fail too.
                Err(status) if status.message().starts_with(NOT_STORED) => {
                    let mut failure = failed(Some(status.message().to_owned()));
                    failure.not_stored = not_stored.saturating_add(1);
                    let pause = STORE_BACKOFF.doubled(failure.not_stored);
                    failure.again_at = failure.again_at.max(Instant::now() + pause);
                    return Err(failure);
                }
                Err(status) => {
                    is_refused |= self.state.members().answering().contains(node);
                    errors.push(format!("node {node}: {}", status.message()));
                }
            }
        }
        let is_lost = !is_refused && is_lost(authority, others.len() + 1, errors.len());
        Err(failed((!is_lost).then(|| errors.join("; "))))
    }

    async fn ask(&self, node: u64, authority: &Authority) -> Result<(), Status> {
        let (channel, target) = self
            .channels
            .to(node)
            .map_err(|status| Status::unavailable(status.message()))?;
        let request = api::SendKeyRequest {
            target: Some(target),
            key_id: authority.key_id.clone(),
        };
        let sent = timeout(SEND_LIMIT, KeyCopiesClient::new(channel).send(request)).await;
        sent.map_err(|_| Status::unavailable("it does not answer"))?
            .map(drop)
    }
}

/// Whether to give up a key that all `members` lack, apart from the `silent` ones. A key in a file that has signed
/// is given up only if every member has answered.
fn is_lost(authority: &Authority, members: usize, silent: usize) -> bool {
    let can_give_up = !authority.has_file_key() || authority.status() == AuthorityStatus::Prepared;
    silent == 0 || can_give_up && 2 * silent < members
}

/// Sends and stores keys for the other members.
pub struct KeyCopiesService {
    /// Admits them.
    pub peers: PeerServer,
    /// Connects to them.
    pub finder: MemberFinder,
    /// Replicated state.
    pub state: StateHandle,
    /// This node's keys.
    pub ca_keys: CaKeys,
}

impl KeyCopiesService {
    /// The largest request has an RSA key of 4,096 bits.
    pub const MESSAGE_BYTES_MAX: usize = 16 << 10;

    fn authority(&self, key_id: &[u8]) -> Result<(Arc<Authority>, KeyRef), Status> {
        let directory = self.state.local();
        let is_it = |a: &&Arc<Authority>| {
            a.key_id == key_id && a.is_copied() && a.status() != AuthorityStatus::Revoked
        };
        let found = directory
            .all_authorities()
            .find(is_it)
            .and_then(|a| Some((Arc::clone(a), key_ref(a)?)));
        found.ok_or_else(|| {
            Status::failed_precondition("no authority that the members share has this key")
        })
    }
}

/// The member `node`, if it may receive keys.
///
/// # Errors
/// Why it may not.
pub fn recipient(directory: &Directory, node: u64) -> Result<Arc<Member>, Status> {
    let member = directory
        .member(node)
        .filter(|m| m.wanted() != MemberRole::Leaving);
    let member =
        member.ok_or_else(|| Status::permission_denied(format!("node {node} is being removed")))?;
    match directory.unconfirmed_members().any(|m| m.node_id == node) {
        true => Err(Status::permission_denied(format!(
            "node {node} has joined or moved during a rotation after a theft; confirm it with `chancery rotate -compromised`"
        ))),
        false => Ok(Arc::clone(member)),
    }
}

#[grpc_service]
impl KeyCopies for KeyCopiesService {
    async fn send(
        &self,
        request: Request<api::SendKeyRequest>,
    ) -> Result<Response<api::SendKeyResponse>, Status> {
        let to = self
            .peers
            .check(&request, request.get_ref().target.as_ref())?;
        // So that a member that was just removed gets nothing.
        self.state.ensure_latest().await?;
        let (authority, key) = self.authority(&request.get_ref().key_id)?;
        let copies = self
            .ca_keys
            .signer()
            .copies()
            .filter(|copies| copies.has(&key));
        let copies = copies.ok_or_else(|| Status::not_found("this node lacks the key too"))?;
        let member = recipient(&self.state.local(), to)?;
        let send = async {
            let (channel, target) = self.finder.connect_as_recorded(&member).await?;
            let pkcs8 = copies
                .export(&key)
                .map_err(|error| Status::internal(error.to_string()))?;
            tracing::info!(target: "chancery::audit", event = "key_sent", %key, authority_id = authority.id, to_node = to, address = member.peer_address);
            let request = api::StoreKeyRequest {
                target: Some(target),
                key_id: authority.key_id.clone(),
                pkcs8: pkcs8.to_vec(),
            };
            KeyCopiesClient::new(channel).store(request).await
        };
        let sent = timeout(SEND_LIMIT, send).await;
        sent.map_err(|_| Status::unavailable(format!("no answer from {}", member.peer_address)))??;
        Ok(Response::new(api::SendKeyResponse {}))
    }

    async fn store(
        &self,
        request: Request<api::StoreKeyRequest>,
    ) -> Result<Response<api::StoreKeyResponse>, Status> {
        let from = self
            .peers
            .check(&request, request.get_ref().target.as_ref())?;
        let api::StoreKeyRequest { key_id, pkcs8, .. } = request.into_inner();
        let pkcs8 = Zeroizing::new(pkcs8);
        let (authority, key) = self.authority(&key_id)?;
        let public = PublicKeyInfo::from_spki_der(&authority.public_key);
        let Some((public, copies)) = public.zip(self.ca_keys.signer().copies()) else {
            return Err(Status::failed_precondition(
                "this node's key backend cannot store the key",
            ));
        };
        match copies.import(&key, &public, &pkcs8).await {
            Ok(()) => {
                tracing::info!(target: "chancery::audit", event = "key_received", %key, authority_id = authority.id, from_node = from)
            }
            Err(SignerError::AlreadyExists { .. }) => {}
            Err(error) => {
                return Err(Status::failed_precondition(format!(
                    "{NOT_STORED}: {error}"
                )));
            }
        }
        Ok(Response::new(api::StoreKeyResponse {}))
    }
}

/// Deletes this node's copies, if it has applied its own removal and a majority of the remaining voters has the keys
/// that sign. Returns whether none is left.
pub async fn delete_copies_after_removal(state: &StateHandle, ca_keys: &CaKeys) -> bool {
    let Some(keys) = copies_to_delete(&state.local(), state.consensus().me()) else {
        return false;
    };
    let (signer, mut is_complete) = (ca_keys.signer(), true);
    for key in keys
        .iter()
        .filter(|key| signer.copies().is_some_and(|copies| copies.has(key)))
    {
        match signer.delete(key).await {
            Ok(()) => {
                tracing::warn!(target: "chancery::audit", event = "key_destroyed", caller = "automatic", %key)
            }
            Err(error) => {
                tracing::warn!(%key, %error, "cannot delete this removed server's copy of a CA key");
                is_complete = false;
            }
        }
    }
    is_complete
}

fn copies_to_delete(directory: &Directory, me: u64) -> Option<BTreeSet<KeyRef>> {
    let votes = |m: &&Arc<Member>| !matches!(m.wanted(), MemberRole::Leaving | MemberRole::Learner);
    let remaining = Provers {
        voters: directory
            .members()
            .filter(votes)
            .map(|m| m.node_id)
            .collect(),
        ..Provers::default()
    };
    let copied = || directory.all_authorities().filter(|a| a.is_copied());
    let signs = |a: &&Arc<Authority>| {
        matches!(
            a.status(),
            AuthorityStatus::Active | AuthorityStatus::Prepared
        )
    };
    // The key of an open intent may have become that of an authority since.
    let is_creating = directory.intents().any(|intent| intent.node_id == me);
    let may_delete = directory
        .member(me)
        .is_none_or(|m| m.wanted() == MemberRole::Leaving)
        && !is_creating
        && !remaining.voters.is_empty()
        && copied()
            .filter(signs)
            .all(|a| remaining.missing_copies(a).is_empty());
    may_delete.then(|| copied().filter_map(|a| key_ref(a)).collect())
}
