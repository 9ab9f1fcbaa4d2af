//! Rotations of authorities: `chancery.rotation.v1`, and the leader's planner.
//!
//! A rotation is a replicated record with the intent, and goals on the authorities. Nodes create and prove keys by
//! themselves (`chancery_issuance::authority::plan`). Everything that depends on verifiers is decided here.
//!
//! | module | what it does |
//! | --- | --- |
//! | `facts` | what the planner knows besides the replicated state |
//! | `backups` | whether a backup would survive the revocation of a root; pure |
//! | `verifiers` | who has to know or forget a key, and how far each one is; pure |
//! | `planner` | the next steps, and whom they wait for; pure |
//! | `survey` | collects the facts from the members |
//! | `leader` | takes the steps, and reports the waits |
//! | `text` | describes waits for people |
//! | `service` | starts, shows and cancels a rotation |
//! | `repeat` | whether a second command after a theft must name the open rotation |
//! | `preview` | what a rotation would replace, and whom it would interrupt |
//! | `progress` | how far it is |

mod backups;
mod facts;
mod leader;
mod planner;
mod preview;
mod progress;
mod repeat;
mod service;
mod survey;
mod text;
mod verifiers;

use std::sync::{Arc, Mutex};

use chancery_api::chancery::cluster::v1::BackupStatus;
use chancery_cluster::peer_channels::PeerChannels;
use chancery_cluster::state_handle::StateHandle;
use chancery_inspect::Contacts;
use chancery_issuance::authority::{CaKeys, Issuer, UpstreamTasks};
use chancery_issuance::ledger::Ledger;
use chancery_issuance::upstream::parent::Parent;

pub use self::facts::Settings;
pub use self::survey::PeerService;

/// Answers administrators, and takes the steps while this node leads. Cheap to clone.
#[derive(Clone)]
pub struct RotationService {
    /// Replicated state.
    pub state: StateHandle,
    /// Connects to the members.
    pub channels: PeerChannels,
    /// Knows which kinds are enabled.
    pub issuer: Issuer,
    /// This node's keys.
    pub ca_keys: CaKeys,
    /// Knows the holders.
    pub ledger: Ledger,
    /// Knows which bundles the hosts have.
    pub contacts: Contacts,
    /// This node's configuration.
    pub settings: Settings,
    /// The address at which this node listens for peers.
    pub peer_address: String,
    /// The upstream CA.
    pub upstream: Option<UpstreamTasks>,
    /// The parent of an isolated department.
    pub isolated_parent: Option<Arc<Parent>>,
    /// While this node leads: what rotations wait for, one line each.
    pub waits: Arc<Mutex<Vec<String>>>,
    /// This node's backups; `None` until it has read their records.
    pub backup: Arc<Mutex<Option<BackupStatus>>>,
    /// Held during a survey, so that callers cannot multiply the work.
    pub surveying: Arc<tokio::sync::Mutex<()>>,
}
