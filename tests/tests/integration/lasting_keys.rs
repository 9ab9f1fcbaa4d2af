//! When a host may return with its lasting key. The steps are in `lasting_keys.sh`.

use crate::scenario::run;

#[test]
fn hosts_return_after_restore_rotation_and_twenty_days() -> anyhow::Result<()> {
    run("lasting_keys.sh", "restore_rotate_and_sleep")
}

#[test]
fn restore_takes_a_later_lasting_key_from_the_archive_which_then_exits() -> anyhow::Result<()> {
    run("lasting_keys.sh", "key_after_the_backup")
}

#[test]
fn old_copy_of_a_disk_is_refused_before_and_after_a_restore() -> anyhow::Result<()> {
    run("lasting_keys.sh", "old_copies")
}

#[test]
fn running_copy_of_a_host_is_reported_from_the_next_renewal_until_the_lock() -> anyhow::Result<()> {
    run("lasting_keys.sh", "running_copy")
}

#[test]
fn host_from_a_snapshot_is_refused_until_it_is_invited_again() -> anyhow::Result<()> {
    run("lasting_keys.sh", "restored_snapshot")
}

#[test]
fn department_signs_again_after_its_parent_is_restored_to_before_a_taint() -> anyhow::Result<()> {
    run("lasting_keys.sh", "restore_before_a_taint")
}
