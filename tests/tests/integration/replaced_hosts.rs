//! The names of hosts, and how hosts are replaced and removed. The steps are in `replaced_hosts.sh`.

use crate::scenario::run;

#[test]
fn invite_host_for_another_machine_needs_replaces() -> anyhow::Result<()> {
    run("replaced_hosts.sh", "replace")
}

#[test]
fn invite_host_locked_or_banned_name_needs_replaces() -> anyhow::Result<()> {
    run("replaced_hosts.sh", "locked_name")
}

#[test]
fn group_takes_further_hosts_despite_a_locked_member() -> anyhow::Result<()> {
    run("replaced_hosts.sh", "groups")
}

#[test]
fn host_remove_ends_only_what_depends_on_the_host() -> anyhow::Result<()> {
    run("replaced_hosts.sh", "remove")
}

#[test]
fn locked_machine_cannot_replace_itself() -> anyhow::Result<()> {
    run("replaced_hosts.sh", "locked_machine")
}

#[test]
fn editor_cannot_take_away_a_host_with_entries_of_others() -> anyhow::Result<()> {
    run("replaced_hosts.sh", "foreign_entries")
}

#[test]
fn lists_show_no_unused_token() -> anyhow::Result<()> {
    run("replaced_hosts.sh", "unused_tokens")
}

#[test]
fn clone_does_not_serve_the_originals_identities() -> anyhow::Result<()> {
    run("replaced_hosts.sh", "clone")
}
