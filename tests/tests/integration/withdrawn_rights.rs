//! Rights that must end, and secrets that must not spread. The steps are in `withdrawn_rights.sh`.

fn run(scenario: &str) -> anyhow::Result<()> {
    crate::scenario::run("withdrawn_rights.sh", scenario)
}

#[test]
fn lock_host_revokes_the_invitations_of_its_identities() -> anyhow::Result<()> {
    run("invitations_of_a_thief")
}

#[test]
fn lock_host_closes_its_invitation_only_for_new_hosts() -> anyhow::Result<()> {
    run("invitation_of_a_group")
}

#[test]
fn host_remove_does_not_let_a_banned_host_in_again() -> anyhow::Result<()> {
    run("removed_after_a_ban")
}

#[test]
fn invite_revoke_used_by_a_department_deletes_its_tokens() -> anyhow::Result<()> {
    run("revoked_enrolment")
}

#[test]
fn join_repeat_of_a_member_is_refused() -> anyhow::Result<()> {
    run("repeat_of_a_server")
}

#[test]
fn role_list_and_unbind_cover_invited_people_of_the_department() -> anyhow::Result<()> {
    run("invited_people")
}

#[test]
fn join_host_leaves_no_usable_token_in_entries() -> anyhow::Result<()> {
    run("token_of_an_invitation")
}

#[test]
fn department_show_viewer_sees_no_unused_token() -> anyhow::Result<()> {
    run("token_in_limits")
}

#[test]
fn x509pop_locked_or_rekeyed_svid_is_refused() -> anyhow::Result<()> {
    run("exchanged_svid")
}

#[test]
fn agent_run_image_of_another_host_attests_as_itself() -> anyhow::Result<()> {
    run("image_of_a_host")
}

#[test]
fn backup_restore_printed_commands_withdraw_the_rights_again() -> anyhow::Result<()> {
    run("undone_by_a_restore")
}

#[test]
fn rekey_after_a_restore_outlasts_unrecorded_svids() -> anyhow::Result<()> {
    run("rekey_after_a_restore")
}

#[test]
fn backup_restore_later_locks_and_lifts_apply_in_order() -> anyhow::Result<()> {
    run("replayed_in_order")
}

#[test]
fn restore_and_recovery_after_a_rotation_keep_the_root_revoked() -> anyhow::Result<()> {
    run("revoked_root")
}

#[test]
fn backup_restore_department_drops_the_revoked_root_and_attaches_again() -> anyhow::Result<()> {
    run("revoked_in_a_department")
}

#[test]
fn unlock_server_of_a_department_keeps_its_agent() -> anyhow::Result<()> {
    run("false_alarm")
}
