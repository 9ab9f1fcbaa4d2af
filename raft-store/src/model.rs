//! The replicated records, as they are stored in the tables, the log and snapshots.
//!
//! They are protobuf messages written by hand. A field number is never used twice, and a missing
//! field has its zero value. Their values were checked when the request arrived
//! (`chancery-identity`): paths are SPIFFE paths of the cluster's trust domain, and selectors are
//! valid.

mod access;
mod agent;
mod audit;
mod authority;
mod bundle;
mod cluster;
mod creator;
mod department;
mod entry;
mod host;
mod invitation;
mod lock;
mod login;
mod nested;
mod origin;
mod policy;
mod returns;
mod rotation;
mod set;
mod shared;
mod svid_values;
mod swarm;
mod text;
mod theft;
mod time;

pub use self::access::{Binding, Right, Rights, Role, SignIn};
pub use self::agent::{Agent, JoinToken, PendingSvid, Presence, TokenUse};
pub use self::audit::AuditCheckpoint;
pub use self::authority::{
    Authority, AuthorityKind, AuthorityScope, AuthorityStatus, DownstreamCa, Holder, IssuanceMode,
    KeyIntent, SigningRequest,
};
pub use self::bundle::{
    BundleAuthority, BundleCertificate, BundleJwtKey, EndpointProfile, FederatedBundle,
    FederationRelationship,
};
pub use self::cluster::{
    Cluster, EpochEnd, Member, MemberRole, NodeToken, PastEpoch, RequestMemory,
};
pub use self::creator::{Creator, Person};
pub use self::department::{ChildHealth, Department, Estate, Limits};
pub use self::entry::{Entry, Position, Selector};
pub use self::host::{FormerEntry, HostGroup, NameClaim, NameHolders, Naming};
pub use self::invitation::{Invitation, Invited};
pub use self::lock::{Lock, LockKind, LockOwner};
pub use self::login::{LoginAttempt, LoginRefused, TokenLogin};
pub use self::nested::{
    BundleBounds, Child, ChildStanding, RetiredCluster, Succession, TrustedRoots, UpstreamSeen,
};
pub use self::origin::{ClosedOrigin, Origin, OriginKind};
pub use self::policy::Policy;
pub use self::returns::DownstreamMember;
pub use self::rotation::{
    Changed, ConfirmedServer, Goal, HostList, OwedRotation, RemovedServer, Rotation, RotationEnd,
    RotationReason, Rotations, WrongDate,
};
pub use self::set::Set;
pub use self::shared::{Shareable, Shared};
pub use self::svid_values::{Allowance, SvidValues};
pub use self::swarm::{Revocation, Share, Swarm, SwarmQuota, SwarmUsers};
pub use self::text::Text;
pub use self::theft::{FormerAddress, TheftReport};
pub use self::time::{ClusterTime, Jump, NodeTime, RunningTime, SettledTime, Timeline};
