//! What `lock -host` and `lock -server` do without further commands. The steps are in `stolen_machines.sh`.

use crate::scenario::run;

#[test]
fn lock_host_ends_credentials_of_deleted_entries_and_sign_ins() -> anyhow::Result<()> {
    run("stolen_machines.sh", "host_lock")
}

#[test]
fn lock_host_ends_sign_ins_from_its_earlier_address() -> anyhow::Result<()> {
    run("stolen_machines.sh", "moved_host")
}

#[test]
fn lock_host_ends_sign_ins_from_the_host_that_it_has_replaced() -> anyhow::Result<()> {
    run("stolen_machines.sh", "replaced_host")
}

#[test]
fn lock_host_ends_sign_ins_from_a_removed_host_of_that_name() -> anyhow::Result<()> {
    run("stolen_machines.sh", "removed_host")
}

#[test]
fn lock_host_ends_sign_ins_from_a_host_that_has_lost_that_name() -> anyhow::Result<()> {
    run("stolen_machines.sh", "renamed_host")
}

#[test]
fn unlock_host_refuses_older_sign_ins_and_their_guests() -> anyhow::Result<()> {
    run("stolen_machines.sh", "other_network")
}

#[test]
fn lock_server_during_rotation_keeps_that_rotation_from_succeeding() -> anyhow::Result<()> {
    run("stolen_machines.sh", "hsm_during_rotation")
}

#[test]
fn lock_server_removes_a_member_and_replaces_the_keys() -> anyhow::Result<()> {
    run("stolen_machines.sh", "member")
}

#[test]
fn lock_server_with_a_shared_hsm_waits_for_the_pin_and_for_confirmations() -> anyhow::Result<()> {
    run("stolen_machines.sh", "shared_hsm")
}

#[test]
fn lock_server_of_a_department_asks_about_servers_that_joined_through_it() -> anyhow::Result<()> {
    run("stolen_machines.sh", "department_member")
}

#[test]
fn lock_server_of_a_department_does_not_wait_for_the_stolen_server() -> anyhow::Result<()> {
    run("stolen_machines.sh", "without_force")
}

#[test]
fn lock_server_of_an_isolated_department_waits_for_its_rotation() -> anyhow::Result<()> {
    run("stolen_machines.sh", "isolated_department")
}
