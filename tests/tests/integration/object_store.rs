//! Backups and the admin log in a real S3 server. The steps are in `object_store.sh`.

#[test]
fn restore_from_the_store_applies_the_later_events() -> anyhow::Result<()> {
    crate::scenario::run("object_store.sh", "all_servers_lost")
}

#[test]
fn verify_after_a_theft_finds_the_newest_backup_of_the_others() -> anyhow::Result<()> {
    crate::scenario::run("object_store.sh", "stolen_server")
}

#[test]
fn recovery_and_undo_read_the_store() -> anyhow::Result<()> {
    crate::scenario::run("object_store.sh", "survivor_and_mistake")
}

#[test]
fn rotate_retire_waits_until_the_store_has_a_new_backup() -> anyhow::Result<()> {
    crate::scenario::run("object_store.sh", "retired_root")
}
