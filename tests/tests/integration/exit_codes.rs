//! Exit code 0 means that it happened. The steps are in `exit_codes.sh`.

use crate::scenario::run;

#[test]
fn federation_delete_ends_the_trust_and_keeps_the_entries() -> anyhow::Result<()> {
    run("exit_codes.sh", "federation")
}

#[test]
fn command_that_has_changed_nothing_fails() -> anyhow::Result<()> {
    run("exit_codes.sh", "nothing_changed")
}

#[test]
fn join_on_a_removed_server_fails() -> anyhow::Result<()> {
    run("exit_codes.sh", "removed_server")
}

#[test]
fn entry_that_would_bring_a_hosts_identities_to_another_host_is_refused() -> anyhow::Result<()> {
    run("exit_codes.sh", "host_name_as_id")
}
