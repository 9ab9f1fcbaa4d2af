//! `init`, `invite`, `join` and `config`, as a user types them. The steps are in `invitations.sh`.

fn run(scenario: &str) -> anyhow::Result<()> {
    crate::scenario::run("invitations.sh", scenario)
}

#[test]
fn join_servers_host_and_department_get_verified_svids() -> anyhow::Result<()> {
    run("estate")
}

#[test]
fn join_unusable_invitation_is_refused() -> anyhow::Result<()> {
    run("guards")
}

#[test]
fn config_reload_applies_everywhere_or_says_why_not() -> anyhow::Result<()> {
    run("settings")
}

#[test]
fn backup_restore_per_node_hsm_keys_keeps_the_roots() -> anyhow::Result<()> {
    run("restore")
}

#[test]
fn join_own_root_waits_for_partners_and_leaves_with_its_node() -> anyhow::Result<()> {
    run("roots_of_members")
}

#[test]
fn join_department_without_its_first_parent_server_uses_the_later_ones() -> anyhow::Result<()> {
    run("parent_replaced")
}

#[test]
fn run_by_spire_names_accepts_open_files_and_serves_ipv6() -> anyhow::Result<()> {
    run("spire_names")
}

#[test]
fn invite_host_at_the_first_start_is_not_aborted() -> anyhow::Result<()> {
    run("first_start")
}
