//! Rotations that the leader drives, and servers that share keys in files. The steps are in `rotations.sh`.

fn run(scenario: &str) -> anyhow::Result<()> {
    crate::scenario::run("rotations.sh", scenario)
}

#[test]
fn join_with_keys_in_files_changes_no_bundle() -> anyhow::Result<()> {
    run("one_root")
}

#[test]
fn remove_server_retires_its_keys_unless_they_are_gone() -> anyhow::Result<()> {
    run("removals")
}

#[test]
fn remove_dead_server_of_department_names_the_certificate_that_stays_valid() -> anyhow::Result<()> {
    run("department_removal")
}

#[test]
fn rotate_continues_without_its_command_and_its_leader() -> anyhow::Result<()> {
    run("unattended")
}

#[test]
fn rotate_compromised_takes_all_rights_from_the_old_root_at_once() -> anyhow::Result<()> {
    run("theft")
}

#[test]
fn rotate_compromised_while_one_runs_needs_resume_or_restart() -> anyhow::Result<()> {
    run("second_theft")
}

#[test]
fn rotate_compromised_leader_cannot_write_keys_finishes_without_it() -> anyhow::Result<()> {
    run("theft_with_broken_key_directory")
}

#[test]
fn rotate_compromised_server_is_down_revokes_without_force() -> anyhow::Result<()> {
    run("theft_with_server_down")
}

#[test]
fn upstream_revoke_right_after_taint_succeeds() -> anyhow::Result<()> {
    run("upstream")
}
