//! What a thief can still do with a server after `lock -server`. The steps are in `stolen_servers.sh`.

use crate::scenario::run;

#[test]
fn host_that_missed_the_lock_never_uses_the_stolen_server() -> anyhow::Result<()> {
    run("stolen_servers.sh", "missed_lock")
}

#[test]
fn host_that_saw_the_lock_refuses_the_stolen_server_without_a_real_one() -> anyhow::Result<()> {
    run("stolen_servers.sh", "saw_lock")
}

#[test]
fn held_back_server_is_not_confirmed_by_the_thiefs_rights() -> anyhow::Result<()> {
    run("stolen_servers.sh", "held_back")
}

#[test]
fn lock_server_starts_again_after_a_lock_by_the_thief() -> anyhow::Result<()> {
    run("stolen_servers.sh", "thief_locks_first")
}

#[test]
fn parent_believes_no_invitation_or_lock_in_a_robbed_department() -> anyhow::Result<()> {
    run("stolen_servers.sh", "thief_in_department")
}

#[test]
fn parent_confirms_a_server_while_its_department_waits_for_the_pin() -> anyhow::Result<()> {
    run("stolen_servers.sh", "department")
}
