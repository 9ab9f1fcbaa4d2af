//! The protobuf definitions of Chancery, and the code generated from them. This crate has no logic.
//!
//! Stock SPIRE agents, command lines and libraries work unchanged because every field number, name
//! and method path is the one that they were compiled with. The definitions are in `proto/`, and a
//! test compares them with a table taken from SPIRE's own descriptors. One message is written by
//! hand, so that servers can add what is already encoded; a test compares it with its `.proto`.
//!
//! The modules follow the packages. File and package names are SPIRE's, so that reflection shows
//! the same as SPIRE. Map fields are ordered (`BTreeMap`): equal messages have equal bytes.
//! Well-known types are those of [`prost_types`]; `Empty` and the wrappers are plain Rust types
//! (`()`, `Option<bool>`, `Option<String>`).
//!
//! Transports, TLS, authorization and the meaning of messages are left to the callers: generated
//! clients take a channel from the caller, and values are checked where they are used.
//!
//! Generated names follow Rust's casing: `SPIFFEID` is `Spiffeid`, `X509SVID` is `X509svid`, the
//! service `SVID` is in the modules `svid_server` and `svid_client`.

mod codec;
mod details;
mod packages;
mod sync;

pub use packages::{chancery, envoy, google, grpc, istio, spiffe, spire, workload};

include!(concat!(env!("OUT_DIR"), "/methods.rs"));

/// The path of SPIRE's method that `path` replaces for Chancery's agent, or else `path` itself. Rate
/// limit rules and metrics that name SPIRE's method cover both.
#[must_use]
pub fn spire_method(path: &str) -> &str {
    match path {
        "/chancery.signing.v1.Signing/BatchSignX509SVID" => {
            "/spire.api.server.svid.v1.SVID/BatchNewX509SVID"
        }
        _ => path,
    }
}

/// The fields of an entry that an agent needs to serve workloads. SPIRE's agent requests the same.
pub const AGENT_ENTRY_MASK: spire::api::types::EntryMask = spire::api::types::EntryMask {
    spiffe_id: true,
    parent_id: false,
    selectors: true,
    x509_svid_ttl: false,
    federates_with: true,
    admin: true,
    downstream: true,
    expires_at: false,
    dns_names: false,
    revision_number: true,
    store_svid: true,
    jwt_svid_ttl: false,
    wit_svid_ttl: false,
    hint: true,
    created_at: true,
    additional_attributes: true,
    svid_values: false,
};

/// All files in `proto/` and the well-known ones that they import: an encoded
/// `google.protobuf.FileDescriptorSet` in dependency order, without comments.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// [`FILE_DESCRIPTOR_SET`] with the comments, for the reference in the manual.
pub const COMMENTED_FILE_DESCRIPTOR_SET: &[u8] =
    include_bytes!(concat!(env!("OUT_DIR"), "/commented.bin"));
