//! The admin logs that come with a backup or from an object store.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use chancery_backup::admin_log::Pieces;
use chancery_backup::archive::Files;
use chancery_backup::writer_proof;

/// By the peer key of the server that has written them.
#[derive(Default)]
pub(super) struct AdminLogs(BTreeMap<Vec<u8>, Pieces>);

impl AdminLogs {
    /// Keeps the pieces of each writer apart, so that a thief cannot damage the logs of other servers.
    pub(super) fn add(&mut self, files: &Files) {
        if let Some(writer) = writer_proof::writer(files) {
            self.0.entry(writer).or_default().extend(files);
        }
    }

    /// Writes them as audit archives below a folder.
    pub(super) fn write(&self, folder: &Path) -> io::Result<()> {
        self.0
            .iter()
            .try_for_each(|(writer, pieces)| pieces.write(&folder.join(hex::encode(&writer[..8]))))
    }
}
