//! Adds the admin logs that came with a backup to this node's copies, where searches find them.

use std::fs;
use std::io;
use std::path::Path;

use chancery_audit_log::archive::{self, Copied};
use chancery_audit_log::copies::Copies;
use chancery_audit_log::{LogName, find_directories, writers};
use chancery_conditions::catalogue::audit::AUDIT_COPY_FAILING;

use crate::writer::DAMAGE_NOTED_FOR;

/// Folder in the data directory to which a restore writes those logs.
pub const RESTORED_LOGS: &str = "restored-audit";
/// File in that folder. Without it, each start would bring back what the retention of copies has deleted.
const DONE: &str = "copied";

/// Call it before [`keep_copies`](super::keep_copies). After a failure, the next start continues.
pub fn copy_restored_logs(data_dir: &Path, audit_directory: &Path) {
    let folder = data_dir.join(RESTORED_LOGS);
    if folder.exists()
        && !folder.join(DONE).exists()
        && let Err(error) = copy(&folder, audit_directory)
    {
        let cause = format!(
            "cannot copy the restored admin log from {0}: {error}; restart this server, or search it with -dir {0}",
            folder.display()
        );
        AUDIT_COPY_FAILING.note_for(DAMAGE_NOTED_FOR, RESTORED_LOGS, cause);
    }
}

fn copy(folder: &Path, audit_directory: &Path) -> io::Result<()> {
    let mut copies = Copies::new(audit_directory, LogName::Admin);
    for directory in find_directories(folder)? {
        for writer in writers(&directory, LogName::Admin)? {
            loop {
                let mut copied = Copied::default();
                let fetch = |wanted| archive::piece(&directory, LogName::Admin, wanted);
                copies.update(&writer, u64::MAX, &mut copied, fetch)?;
                if copied.events == 0 {
                    break;
                }
            }
        }
    }
    fs::write(folder.join(DONE), "")
}
