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

pub mod authority;
pub mod composer;
pub mod issue;
pub mod key_manager;
pub mod ledger;
pub mod signing;
pub mod upstream;

#[cfg(test)]
mod test_support;
