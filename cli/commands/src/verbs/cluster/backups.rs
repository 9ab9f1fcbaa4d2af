//! Backups in the JSON of `status`.

use chancery_admin_client::{backups, text};
use chancery_api::chancery::cluster::v1::BackupStatus;
use serde::Serialize;

/// The JSON object of a member.
#[derive(Debug, Serialize)]
pub(super) struct BackupReport<'a> {
    recovery_key_id: Option<&'a str>,
    state_saved_at: Option<String>,
    full_written_at: Option<String>,
    lacks: Vec<&'a str>,
}

impl<'a> From<&'a BackupStatus> for BackupReport<'a> {
    fn from(status: &'a BackupStatus) -> Self {
        Self {
            recovery_key_id: Some(&*status.key_id).filter(|id| !id.is_empty()),
            state_saved_at: status.state_saved_at.map(text::rfc3339),
            full_written_at: status.full_written_at.map(text::rfc3339),
            lacks: backups::lacks(status),
        }
    }
}
