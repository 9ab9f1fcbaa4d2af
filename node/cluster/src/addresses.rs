//! Finds members whose address changed.
//!
//! A member that starts at another address calls the others, and they learn its address from that.
//! If too many addresses changed at once, no member knows another one's. Then nodes without a
//! quorum try the addresses of the configured peer list, and an administrator can name one. The key
//! of the server that answers shows which member it is.

use std::time::Duration;

use chancery_api::chancery::peer::v1 as wire;
use chancery_api::chancery::peer::v1::bootstrap_client::BootstrapClient;
use chancery_api::chancery::peer::v1::control_client::ControlClient;
use chancery_base::environment::until_next;
use chancery_base::errors::chain;
use chancery_raft_store::model::Member;
use chancery_transport::{PeerTls, PinPolicy};
use tonic::Status;
use tonic::transport::Channel;

use super::Consensus;
use super::peer_keys::PeerKeys;
use super::peers::{MESSAGE_BYTES_MAX, PeerError, understood};

/// Interval of the search while there is no quorum.
const SEARCH_INTERVAL: Duration = Duration::from_secs(2);
/// The search begins after this time without a quorum.
const WITHOUT_QUORUM: Duration = Duration::from_secs(3);
/// Time limit of a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for finding out whether another process has this node's key.
const OWN_KEY_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for a removed node to report that it has stopped.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a member cannot be reached at an address.
#[derive(Debug, thiserror::Error)]
pub enum MemberAddressError {
    /// No server answers there.
    #[error("{why}; start the node there first")]
    NoAnswer {
        /// The reason, with the address.
        why: String,
    },
    /// The server there has the key of no member.
    #[error(
        "the server at {address} is not a member of this cluster: it lost its data, or belongs to another cluster"
    )]
    NoMember {
        /// The address.
        address: String,
    },
    /// Another member answers there.
    #[error("the server at {address} is node {node}")]
    OtherMember {
        /// The address.
        address: String,
        /// The member that answers.
        node: u64,
    },
    /// The member states another address than the one at which it answers.
    #[error(
        "node {node} answers at {address}, but reports the address {stated} to the other members: correct peer.advertise in its \
         configuration and restart it"
    )]
    OtherAddress {
        /// The member.
        node: u64,
        /// The address at which it answers.
        address: String,
        /// The address that it states.
        stated: String,
    },
    /// The member refused the call.
    #[error(transparent)]
    Refused(#[from] PeerError),
}

/// Finds members by their keys, at any address. Cheap to clone.
#[derive(Clone)]
pub struct MemberFinder {
    consensus: Consensus,
    peers: PeerKeys,
    tls: PeerTls,
}

impl MemberFinder {
    /// Uses `tls` for its connections, and records addresses in `peers`.
    pub fn new(consensus: Consensus, peers: PeerKeys, tls: PeerTls) -> Self {
        Self {
            consensus,
            peers,
            tls,
        }
    }

    /// Connects to member `node` at `address`. Afterwards both know each other's address, and those
    /// of the members that the other one knows.
    ///
    /// # Errors
    /// [`MemberAddressError`].
    pub async fn connect(&self, node: u64, address: &str) -> Result<(), MemberAddressError> {
        let found = self.exchange_addresses(address).await?;
        if found.node_id != node {
            return Err(MemberAddressError::OtherMember {
                address: address.to_owned(),
                node: found.node_id,
            });
        }
        if found.peer_address != address {
            return Err(MemberAddressError::OtherAddress {
                node,
                address: address.to_owned(),
                stated: found.peer_address,
            });
        }
        Ok(())
    }

    /// While there is no quorum, looks for members at the addresses in `listed`. Never returns.
    pub async fn search(self, listed: Vec<String>) {
        loop {
            tokio::time::sleep(until_next(&**self.consensus.clock(), SEARCH_INTERVAL)).await;
            if self.consensus.had_quorum_within(WITHOUT_QUORUM) {
                continue;
            }
            for address in listed.iter().filter(|a| **a != self.peers.own_address()) {
                if let Err(error) = self.exchange_addresses(address).await {
                    tracing::debug!(address, %error, "no member found");
                }
            }
        }
    }

    /// Returns which member answers at `address`, with the address that it states.
    async fn exchange_addresses(
        &self,
        address: &str,
    ) -> Result<wire::MemberAddress, MemberAddressError> {
        // The key decides which member this is, so any is accepted at first.
        let connected = self.tls.connect(address, PinPolicy::AnyForBootstrap).await;
        let (channel, connection) =
            connected.map_err(|e| MemberAddressError::NoAnswer { why: chain(&e) })?;
        let key = connection.remote_spki_sha256();
        let node = self
            .peers
            .member_with(key)
            .ok_or(MemberAddressError::NoMember {
                address: address.to_owned(),
            })?;
        if node == self.consensus.me() {
            return Err(MemberAddressError::OtherMember {
                address: address.to_owned(),
                node,
            });
        }
        let network = &self.consensus.inner.network;
        let request = wire::NodeStatusRequest {
            target: Some(network.target(node)),
            peer_address: self.peers.own_address(),
            with_conditions: false,
        };
        let client = ControlClient::new(channel);
        let mut client = client.max_decoding_message_size(MESSAGE_BYTES_MAX);
        let answer = tokio::time::timeout(CALL_TIMEOUT, client.node_status(request)).await;
        let answer = answer.unwrap_or_else(|_| {
            let why = format!("no answer from {address} within {CALL_TIMEOUT:?}");
            Err(Status::unavailable(why))
        });
        let status = understood(node, answer).map_err(|e| network.rollback.inspect(e))?;
        let mut stated = status.addresses.iter().filter(|a| a.node_id == node);
        let stated = stated
            .next()
            .cloned()
            .ok_or_else(|| MemberAddressError::NoMember {
                address: address.to_owned(),
            })?;
        self.peers
            .note_address(node, stated.boot, &stated.peer_address);
        self.peers.learn_addresses(&status.addresses);
        Ok(stated)
    }

    /// A new connection to a member's recorded address and pinned key, for a CA key.
    ///
    /// # Errors
    /// It states another address, as a clone would, or it does not answer.
    pub async fn connect_as_recorded(
        &self,
        member: &Member,
    ) -> Result<(Channel, wire::Target), Status> {
        let (node, recorded) = (member.node_id, &member.peer_address);
        let pin = self
            .peers
            .find(node)
            .filter(|(address, pin)| address == recorded && pin[..] == member.spki_sha256);
        let (_, pin) = pin.ok_or_else(|| {
            Status::failed_precondition(format!(
                "node {node} states another address than its recorded one, {recorded}"
            ))
        })?;
        let connected = self.tls.connect(recorded, PinPolicy::Exactly(pin)).await;
        let (channel, _) = connected.map_err(|error| Status::unavailable(chain(&error)))?;
        Ok((channel, self.consensus.inner.network.target(node)))
    }

    /// Reports to the other members that this node was removed and has stopped serving.
    pub async fn report_stop(&self, has_deleted_keys: bool) {
        let others = self.consensus.pins().into_iter().map(|pin| pin.node_id);
        let others = others.filter(|id| *id != self.consensus.me());
        let reports = others
            .filter_map(|id| self.peers.find(id))
            .map(async |(address, key)| {
                let mut client = BootstrapClient::new(self.tls.channel(&address, key));
                let report = client.leave(wire::LeaveRequest { has_deleted_keys });
                // Without the report the member waits until this node could not have served anyway.
                if let Ok(Err(error)) = tokio::time::timeout(LEAVE_TIMEOUT, report).await {
                    tracing::debug!(address, %error, "cannot report to this member that this node has stopped");
                }
            });
        futures::future::join_all(reports).await;
    }
}

/// Whether another process serves with this node's own key at `address`: the data directory was
/// copied.
pub async fn is_served_elsewhere(tls: &PeerTls, address: &str) -> bool {
    let own = PinPolicy::Exactly(*tls.spki_sha256());
    let connected = tokio::time::timeout(OWN_KEY_TIMEOUT, tls.connect(address, own)).await;
    matches!(connected, Ok(Ok(_)))
}
