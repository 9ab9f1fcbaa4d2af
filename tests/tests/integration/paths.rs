//! Paths in flags and in configurations. The steps are in `paths.sh`.

fn run(scenario: &str) -> anyhow::Result<()> {
    crate::scenario::run("paths.sh", scenario)
}

#[test]
fn file_flag_with_a_dash_writes_only_the_file_to_stdout() -> anyhow::Result<()> {
    run("files")
}

#[test]
fn folder_flag_with_a_dash_is_refused() -> anyhow::Result<()> {
    run("folders")
}

#[test]
fn k8s_validate_with_any_path_key_opens_no_file() -> anyhow::Result<()> {
    run("server_keys")
}

#[test]
fn agent_validate_config_only_finds_typos_and_opens_no_file() -> anyhow::Result<()> {
    run("agent_keys")
}
