//! What `status` and the metrics report about an installation that `init` made. The steps are in `duties.sh`.

fn run(scenario: &str) -> anyhow::Result<()> {
    crate::scenario::run("conditions/duties.sh", scenario)
}

#[test]
fn status_names_dead_and_unhealthy_hosts() -> anyhow::Result<()> {
    run("hosts")
}

#[test]
fn status_names_hsm_keys_until_their_backup_is_confirmed() -> anyhow::Result<()> {
    run("hsm_backup")
}

#[test]
fn status_names_a_broken_file_a_tainted_root_and_the_key_of_a_restore() -> anyhow::Result<()> {
    run("leftovers")
}

#[test]
fn metrics_on_a_wildcard_reach_new_servers_and_leave_health_on_loopback() -> anyhow::Result<()> {
    run("metrics")
}

#[test]
fn set_aside_voter_that_the_quorum_needs_is_refused() -> anyhow::Result<()> {
    run("quorum")
}

#[test]
fn log_in_the_journal_has_priorities() -> anyhow::Result<()> {
    run("journal")
}
