//! The CA of Istio meshes. Every server answers the proxies, and the leader writes what a mesh needs to start.
//!
//! | module | contents |
//! | --- | --- |
//! | `settings` | `[istio]` in the server's configuration |
//! | `ca` | [`IstioCa`]: what the other modules share |
//! | `service` | the steps of `CreateCertificate` |
//! | `request` | parses a request |
//! | `tokens` | finds the pod of a token, and limits callers that are not authenticated yet |
//! | `entries` | which entry a pod gets; pure |
//! | `listener` | the certificate of the port |
//! | `roots`, `mirror` | the ConfigMaps with the roots |
//! | `istiod` | the Secret with istiod's certificate |
//! | `denial` | what a mesh has to deny because of locks; pure |
//! | `policy` | the AuthorizationPolicy that denies it |
//! | `turned_off` | reports meshes that are no longer configured |
//! | `check` | explains why a pod's proxy has no certificate |
//!
//! A proxy receives roots only with its certificate. `chancery_issuance::authority::proxies` says how rotations wait
//! for that.
//!
//! Invariants:
//!
//! - The API server verifies every token, and a registrar's entry decides every certificate of a proxy. The URI in a CSR
//!   only chooses among entries.
//! - A pod gets only its own entries. A node proxy gets only those of the pods on its node, and without their names.
//! - No entry counts that has another selector than the pod's UID, because nothing here checks one.
//! - The extra roots go only to proxies and to the mesh's ConfigMaps, never into the trust bundle.
//! - The policy denies no principal that is not locked, except one that nobody can have.
//! - A leader does not begin to write to a mesh whose ConfigMap belongs to another CA, even of the same trust domain.

mod ca;
mod check;
mod denial;
mod entries;
mod istiod;
mod listener;
mod mirror;
mod policy;
mod request;
mod roots;
mod service;
mod settings;
mod tokens;
mod turned_off;

pub use ca::{Components, IstioCa};
pub use policy::MeshEffect;
pub use request::read_as_every_input;
pub use settings::{ClusterSettings, Settings, check_department};
pub use turned_off::report_turned_off;
