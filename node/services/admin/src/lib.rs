//! Chancery's own APIs for administrators and downstream clusters.
//!
//! `chancery_common_services` has the rules that every service follows.

mod access;
mod audit;
mod backup;
mod cluster;
mod department;
mod federation;
mod hosts;
mod inspect;
mod keys;
mod kubernetes;
mod ledger;
mod migrate;
mod nested;
mod offline_ca;
mod oidc;
mod region;
mod removal;
mod returns;
mod routes;
mod set;
mod upgrade_actions;

pub use self::backup::LastBackup;
pub use self::kubernetes::KubernetesService;
pub use self::nested::estate::bundles as estate_bundles;
pub use self::oidc::OidcService;
pub use self::region::RegionService;
pub use self::routes::AdminServices;
