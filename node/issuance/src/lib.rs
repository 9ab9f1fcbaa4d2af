//! CA authorities, the SVIDs that they sign, and the upstream CA.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`issue`] | builds, checks and signs certificates and tokens |
//! | [`authority`] | creates, rotates and uses the authorities; the server's own SVID |
//! | [`signing`] | the sequence by which a credential leaves the node: sign, record, audit, check |
//! | [`upstream`] | asks the upstream CA for certificates of authorities |
//! | [`composer`] | lets CredentialComposer plugins change certificates and tokens |
//! | [`key_manager`] | signs with the keys of a KeyManager plugin |
//! | [`ledger`] | knows which agents may still hold SVIDs of an authority |
//!
//! Invariants:
//!
//! - A node issues only while its state is younger than `stale_issuance_limit`, measured from when
//!   it *sent* the last confirmed read-index request, on a clock that counts suspended time. It
//!   checks again after signing.
//! - A node uses a key only after it has tried it since its start. Every signature of a token or
//!   plugin is verified before it is returned.
//! - A key is announced in the log before it is generated, so that a crash leaves no unknown key.
//!   In issuance mode `intermediate` a node's CA key is in memory, for one authority, and never
//!   written.
//! - A node deletes a key only if it listed the key before a read barrier, and the state after the
//!   barrier has no use for it.
//! - A new key in a plugin never replaces that of an active or prepared authority. What a
//!   `CredentialComposer` plugin returns is checked before it is signed.
//! - Of the nodes that share a token, one at a time tries the PIN, and none after a refusal. A node
//!   needs no key to take part in the cluster.
//! - A member without the token gets its CA certificate from a member that has it, for a key that
//!   it proved to have.
//! - Issuance does not wait for the upstream CA. Requests to it run in the background, and its
//!   answers become replicated state before use. A new CA is recorded only if its SVIDs lead to a
//!   root in the trust bundle.
//! - A downstream cluster logs changes of its upstream's keys only for the exact bundle that it
//!   compared them with.
//! - `localauthority … show` and `revoke` may count too many holders of an authority's SVIDs, but
//!   never too few.
//! - Authority scope (`shared`, `per-node`) is replicated state. After a change the old authorities
//!   continue until the leader finds that nobody needs them.
//! - Only preparation creates a `Prepared`. A service gets a credential only from `Released`, which
//!   only the last step of signing creates.

pub mod authority;
pub mod composer;
pub mod issue;
pub mod key_manager;
pub mod ledger;
pub mod signing;
pub mod upstream;

#[cfg(test)]
mod test_support;
