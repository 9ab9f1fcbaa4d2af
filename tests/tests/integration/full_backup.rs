//! The recovery key, `backup full`, `backup verify` and `init -restore`. The steps are in `full_backup.sh`.

fn run(scenario: &str) -> anyhow::Result<()> {
    crate::scenario::run("full_backup.sh", scenario)
}

#[test]
fn init_restore_backup_of_a_joined_server_brings_settings_and_root_back() -> anyhow::Result<()> {
    run("files")
}

#[test]
fn init_restore_token_without_the_key_needs_the_flag() -> anyhow::Result<()> {
    run("token")
}

#[test]
fn init_restore_stored_sample_has_its_entry() -> anyhow::Result<()> {
    run("sample")
}

#[test]
fn init_restore_backup_without_a_newer_root_names_the_hosts_until_it_is_added() -> anyhow::Result<()>
{
    run("newer_root")
}
