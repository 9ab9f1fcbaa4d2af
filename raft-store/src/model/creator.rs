//! Who has created an invitation, a token or a guest's sign-in.

use prost::Message;

use crate::command::Principal;

/// The caller that has opened a way into the cluster.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Creator {
    /// As audit events name the caller.
    #[prost(string, tag = "1")]
    pub id: String,
    /// Set if its rights come from roles.
    #[prost(message, optional, tag = "2")]
    pub principal: Option<Principal>,
    /// The member that it called.
    #[prost(uint64, tag = "3")]
    pub node_id: u64,
}

/// Somebody who has signed in, apart from any one sign-in.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Person {
    /// As [`SignIn::subject`](super::SignIn::subject).
    #[prost(string, tag = "1")]
    pub subject: String,
    /// Those of the sign-in at that time.
    #[prost(string, repeated, tag = "2")]
    pub groups: Vec<String>,
    /// Unix second at which the role of an invited person ends; 0 for others.
    #[prost(int64, tag = "3")]
    pub until: i64,
}

impl Creator {
    /// Shortens a lifetime in seconds, so that it ends with the creator's role at the latest.
    pub fn limit(&self, ttl: i64, now: i64) -> i64 {
        let person = self.principal.as_ref().and_then(|p| p.person.as_ref());
        match person.map_or(0, |person| person.until) {
            0 => ttl,
            until => ttl.min(until.saturating_sub(now)),
        }
    }
}
