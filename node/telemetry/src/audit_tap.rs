//! Passes audit events from `tracing` to the audit log, whatever the log level is.
//!
//! Any crate can record a rare event by logging it with the target [`AUDIT_TARGET`]. Code that has
//! written an event to the audit log itself logs its copy with the name [`AUDIT_COPY`].

use tracing::{Event, Metadata};

/// Target of audit events.
pub const AUDIT_TARGET: &str = "chancery::audit";
/// Name of `tracing` events that the audit log already has.
pub const AUDIT_COPY: &str = "audit copy";

/// Where audit events go.
pub struct AuditTap {
    /// Writes an event to the audit log. It must not log.
    pub record: Box<dyn Fn(&Event<'_>) + Send + Sync>,
    /// Whether the ordinary log gets them too, subject to its level.
    pub to_log: bool,
}

impl AuditTap {
    /// Whether the audit log needs this message.
    pub(super) fn wants(metadata: &Metadata<'_>) -> bool {
        metadata.target() == AUDIT_TARGET && metadata.name() != AUDIT_COPY
    }

    /// Whether the ordinary log may have this message.
    pub(super) fn allows(&self, metadata: &Metadata<'_>) -> bool {
        self.to_log || metadata.target() != AUDIT_TARGET
    }
}
