//! Hosts, departments and parents after all servers of a cluster were lost. The steps are in `lost_servers.sh`.

fn run(scenario: &str) -> anyhow::Result<()> {
    crate::scenario::run("lost_servers.sh", scenario)
}

#[test]
fn attest_configured_server_is_gone_uses_a_learned_address() -> anyhow::Result<()> {
    run("learned_address")
}

#[test]
fn restore_department_joins_again_and_leaves_no_warning() -> anyhow::Result<()> {
    run("department")
}

#[test]
fn replace_server_keeps_the_old_root_until_a_new_backup_can_be_copied() -> anyhow::Result<()> {
    run("replaced_server")
}

#[test]
fn rotate_retire_leaves_a_backup_that_hosts_trust() -> anyhow::Result<()> {
    run("retired_root")
}

#[test]
fn rotate_compromised_waits_for_no_backup() -> anyhow::Result<()> {
    run("stolen_root")
}
