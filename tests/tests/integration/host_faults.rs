//! Short faults that must not lock a host out. The steps are in `host_faults.sh`.

fn run(scenario: &str) -> anyhow::Result<()> {
    crate::scenario::run("host_faults.sh", scenario)
}

#[test]
fn agent_run_after_renewals_with_a_full_disk_returns() -> anyhow::Result<()> {
    run("full_disk")
}

#[test]
fn agent_run_svid_expires_before_any_server_answers_waits_and_returns() -> anyhow::Result<()> {
    run("expires_before_an_answer")
}

#[test]
fn agent_run_after_an_interrupted_attestation_repeats_it() -> anyhow::Result<()> {
    run("interrupted_attestation")
}

#[test]
fn agent_run_after_a_corrected_restore_serves_until_it_is_evicted() -> anyhow::Result<()> {
    run("wrong_backup")
}

#[test]
fn agent_run_started_while_locked_continues_after_unlock() -> anyhow::Result<()> {
    run("started_while_locked")
}

#[test]
fn fetch_jwt_after_the_clock_was_set_back_succeeds() -> anyhow::Result<()> {
    run("clock_set_back")
}

#[test]
fn fetch_x509_after_the_servers_date_was_corrected_is_valid() -> anyhow::Result<()> {
    run("server_ahead_and_back")
}

#[test]
fn renewal_by_x509pop_logs_no_warning() -> anyhow::Result<()> {
    run("quiet_renewal")
}

#[test]
fn department_after_renewals_with_a_full_disk_returns() -> anyhow::Result<()> {
    run("full_disk_of_a_department")
}
