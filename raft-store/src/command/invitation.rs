//! Commands about invitations.

use prost::{Message, Oneof};

use super::{CreateJoinToken, CreateNodeToken, CreateSignIn, EnrolDepartment};
use crate::model::Invitation;

/// See [`super::Command::CreateInvitation`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CreateInvitation {
    /// `apply` sets its expiry, and the department of a host.
    #[prost(message, required, tag = "1")]
    pub invitation: Invitation,
    /// Lifetime in seconds. It also ends with the inviter's sign-in.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
}

/// See [`super::Command::RedeemInvitation`].
#[derive(Clone, PartialEq, Message)]
pub struct RedeemInvitation {
    /// SHA-256 of the secret.
    #[prost(bytes = "vec", tag = "1")]
    pub sha256: Vec<u8>,
    /// See [`Invitation::used_for`].
    #[prost(bytes = "vec", tag = "2")]
    pub used_for: Vec<u8>,
    /// What the joiner gets.
    #[prost(oneof = "Redemption", tags = "3, 4, 5, 6")]
    pub redemption: Option<Redemption>,
}

/// A command that runs with the inviter's rights.
#[derive(Clone, PartialEq, Oneof)]
pub enum Redemption {
    /// For a server.
    #[prost(message, tag = "3")]
    Server(CreateNodeToken),
    /// For a host.
    #[prost(message, tag = "4")]
    Host(CreateJoinToken),
    /// For a department.
    #[prost(message, tag = "5")]
    Department(EnrolDepartment),
    /// For a person.
    #[prost(message, tag = "6")]
    Admin(CreateSignIn),
}

/// See [`super::Command::RevokeInvitation`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RevokeInvitation {
    /// SHA-256 of the secret or token.
    #[prost(bytes = "vec", tag = "1")]
    pub sha256: Vec<u8>,
}
