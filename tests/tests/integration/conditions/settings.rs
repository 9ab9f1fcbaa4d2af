//! Settings and members of an installation that `init` made. The steps are in `settings.sh`.

fn run(scenario: &str) -> anyhow::Result<()> {
    crate::scenario::run("conditions/settings.sh", scenario)
}

#[test]
fn status_joined_server_without_listener_is_reported_until_its_restart() -> anyhow::Result<()> {
    run("listeners")
}

#[test]
fn config_reload_changed_ca_file_of_a_platform_is_used() -> anyhow::Result<()> {
    run("platform_ca")
}

#[test]
fn validate_wrong_passphrase_fails_and_long_refresh_hint_warns() -> anyhow::Result<()> {
    run("validation")
}

#[test]
fn validate_path_that_leaves_data_keys_or_audit_log_behind_fails() -> anyhow::Result<()> {
    run("mistyped_paths")
}

#[test]
fn run_removed_server_is_refused_until_it_joins_again() -> anyhow::Result<()> {
    run("removed")
}
