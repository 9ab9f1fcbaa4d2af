//! What workloads receive while their agent restarts or an attestor fails. The steps are in `restarts.sh`.

fn run(scenario: &str) -> anyhow::Result<()> {
    crate::scenario::run("restarts.sh", scenario)
}

#[test]
fn agent_run_without_servers_serves_what_was_not_withdrawn() -> anyhow::Result<()> {
    run("outage")
}

#[test]
fn agent_run_without_servers_serves_its_tokens_until_it_is_set_aside() -> anyhow::Result<()> {
    run("tokens")
}

#[test]
fn agent_run_without_servers_after_its_own_svid_expired_serves() -> anyhow::Result<()> {
    run("own_svid_expires")
}

#[test]
fn agent_run_after_a_lock_while_it_was_stopped_serves_nothing() -> anyhow::Result<()> {
    run("locked_while_stopped")
}

#[test]
fn agent_run_on_a_locked_host_without_a_cache_answers_no_identity() -> anyhow::Result<()> {
    run("starts_locked")
}

#[test]
fn exec_for_the_second_identity_does_not_wait_for_an_expired_first() -> anyhow::Result<()> {
    run("first_identity_expires")
}

#[test]
fn entry_update_keeps_the_identities_of_a_stream() -> anyhow::Result<()> {
    run("updates")
}

mod as_root {
    use super::run;

    #[test]
    fn fetch_while_the_name_service_hangs_waits_only_for_names() -> anyhow::Result<()> {
        run("name_service")
    }

    #[test]
    fn stream_that_begins_without_the_engine_gets_its_first_identity() -> anyhow::Result<()> {
        run("engine")
    }

    #[test]
    fn fetch_by_a_user_without_a_mapping_gets_no_identity() -> anyhow::Result<()> {
        run("unmapped_user")
    }
}
