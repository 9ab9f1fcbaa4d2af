//! Commands about departments, roles and sign-ins.

use prost::Message;

use crate::model::{Department, Entry, FederatedBundle, Limits, Person, SignIn};

/// A caller whose rights come from role bindings. `apply` looks them up.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Principal {
    /// Row key of its sign-in; empty if it has a SPIFFE ID.
    #[prost(bytes = "vec", tag = "1")]
    pub sign_in: Vec<u8>,
    /// Its SPIFFE ID; empty if it has a sign-in.
    #[prost(string, tag = "2")]
    pub spiffe_id: String,
    /// Paths in the `admin_ids` of the node that received the call. It must not create their entries.
    #[prost(string, repeated, tag = "3")]
    pub admin_paths: Vec<String>,
    /// Only in the record of what it has created, which belongs to the person instead of the sign-in.
    #[prost(message, optional, tag = "4")]
    pub person: Option<Person>,
}

/// Names a department.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct DepartmentName {
    /// The name.
    #[prost(string, tag = "1")]
    pub name: String,
}

/// See [`super::Command::UpdateDepartment`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct UpdateDepartment {
    /// Name of the department.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The revision that it must have.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    /// Its new limits.
    #[prost(message, required, tag = "3")]
    pub limits: Limits,
}

/// See [`super::Command::EnrolDepartment`].
#[derive(Clone, PartialEq, Message)]
pub struct EnrolDepartment {
    /// Name of the department.
    #[prost(string, tag = "1")]
    pub name: String,
    /// One downstream entry for each node. Its parent is the agent of a new join token.
    #[prost(message, repeated, tag = "2")]
    pub entries: Vec<Entry>,
    /// Lifetime of the join tokens in seconds.
    #[prost(int32, tag = "3")]
    pub ttl: i32,
    /// See [`crate::model::Agent::return_within`].
    #[prost(uint32, optional, tag = "4")]
    pub return_within: Option<u32>,
    /// A new cluster that attaches while the tokens last replaces the department's present one.
    #[prost(bool, tag = "5")]
    pub replaces: bool,
}

/// See [`super::Command::SetDepartmentBundle`].
#[derive(Clone, PartialEq, Message)]
pub struct SetDepartmentBundle {
    /// The downstream entry of the cluster that reported the bundle.
    #[prost(string, tag = "1")]
    pub entry_id: String,
    /// The bundle.
    #[prost(message, required, tag = "2")]
    pub bundle: FederatedBundle,
}

/// See [`super::Command::SyncEstate`].
#[derive(Clone, PartialEq, Message)]
pub struct SyncEstate {
    /// The department that this cluster belongs to.
    #[prost(message, optional, tag = "1")]
    pub department: Option<Department>,
    /// The other trust domains of the estate, sorted.
    #[prost(string, repeated, tag = "2")]
    pub trust_domains: Vec<String>,
    /// Bundles of these trust domains that are new or have changed.
    #[prost(message, repeated, tag = "3")]
    pub bundles: Vec<FederatedBundle>,
    /// Those of these trust domains that have no bundle.
    #[prost(string, repeated, tag = "4")]
    pub withdrawn: Vec<String>,
}

/// See [`super::Command::CreateSignIn`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CreateSignIn {
    /// `apply` sets its times.
    #[prost(message, required, tag = "1")]
    pub sign_in: SignIn,
    /// Lifetime in seconds.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
}

/// See [`super::Command::EndSignIns`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct EndSignIns {
    /// Keys of their rows.
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub row_keys: Vec<Vec<u8>>,
    /// Also ends the invitations, tokens and guests that were created with them.
    #[prost(bool, tag = "2")]
    pub may_be_stolen: bool,
}
