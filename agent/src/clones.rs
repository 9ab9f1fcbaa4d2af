//! Detects that the agent's state was copied from another machine.
//!
//! The state records only a machine ID that lasts. But a clone usually starts its agent during its
//! first boot, when systemd may not have written the new ID to the disk yet. So a transient ID counts
//! too: the machine that wrote the record had a lasting one.

use std::path::Path;

use chancery_base::machine_id::machine_id;
use chancery_client::state::{MACHINE_NAME, Store, is_of_other_machine};

/// An ID of this machine, if the state in `data_dir` belongs to another one.
pub(crate) fn id_if_clone(data_dir: &Path) -> Option<String> {
    id_if_other(data_dir, machine_id(), Path::new("/etc/machine-id"))
}

/// Records that the state belongs to this machine. A clone without a lasting ID only deletes the
/// record of the original, so that its next start does not find a clone again.
///
/// # Errors
/// The record cannot be written or deleted.
pub(crate) fn record_machine(store: &Store, data_dir: &Path) -> anyhow::Result<()> {
    match machine_id() {
        Some(id) => store.save_machine(&id)?,
        None if id_if_clone(data_dir).is_some() => {
            std::fs::remove_file(data_dir.join(MACHINE_NAME))?;
        }
        None => {}
    }
    Ok(())
}

fn id_if_other(data_dir: &Path, lasting_id: Option<String>, id_file: &Path) -> Option<String> {
    lasting_id
        .or_else(|| Some(std::fs::read_to_string(id_file).ok()?.trim().to_owned()))
        .filter(|id| !id.is_empty() && is_of_other_machine(data_dir, Some(id)))
}

#[cfg(test)]
mod tests {
    use super::{MACHINE_NAME, id_if_other};

    #[test]
    fn id_if_other_with_a_transient_id_finds_a_clone_only_by_a_record() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let id_file = dir.path().join("machine-id");
        let id = |lasting: Option<&str>| id_if_other(dir.path(), lasting.map(Into::into), &id_file);
        std::fs::write(&id_file, "transient\n")?;
        assert_eq!(id(None), None);

        std::fs::write(dir.path().join(MACHINE_NAME), "original")?;
        assert_eq!(id(None).as_deref(), Some("transient"));
        assert_eq!(id(Some("original")), None);
        assert_eq!(id(Some("other")).as_deref(), Some("other"));

        std::fs::write(&id_file, "")?;
        assert_eq!(id(None), None);
        Ok(())
    }
}
