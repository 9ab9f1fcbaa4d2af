//! A restore is the backup, less the access that the audit log shows as withdrawn. The steps are in `restores.sh`.

fn run(scenario: &str) -> anyhow::Result<()> {
    crate::scenario::run("restores.sh", scenario)
}

#[test]
fn restore_gives_no_withdrawn_access_back() -> anyhow::Result<()> {
    run("withdrawals")
}

#[test]
fn restore_without_a_log_from_after_the_backup_needs_a_decision() -> anyhow::Result<()> {
    run("no_later_log")
}

#[test]
fn second_restore_does_not_count_the_log_of_the_backup_as_later() -> anyhow::Result<()> {
    run("log_of_the_backup")
}

#[test]
fn restore_with_a_root_for_each_node_continues_with_the_prepared_one() -> anyhow::Result<()> {
    run("per_node")
}

#[test]
fn restore_repeated_with_other_options_is_refused() -> anyhow::Result<()> {
    run("repeated")
}

#[test]
fn second_restore_keeps_the_locks_since_the_first_or_refuses() -> anyhow::Result<()> {
    run("second_restore")
}

#[test]
fn restore_reads_a_refreshed_copy_and_refuses_a_damaged_one() -> anyhow::Result<()> {
    run("refreshed_copy")
}

#[test]
fn restore_undoes_only_the_named_mistake() -> anyhow::Result<()> {
    run("mistake")
}

#[test]
fn restore_reads_the_log_that_was_set_aside_and_refuses_a_replaced_key() -> anyhow::Result<()> {
    run("set_aside_and_new_key")
}

#[test]
fn restore_beside_the_running_cluster_is_refused_unless_it_is_a_drill() -> anyhow::Result<()> {
    run("beside_the_cluster")
}

#[test]
fn restore_needs_the_key_of_any_trusted_root() -> anyhow::Result<()> {
    run("lost_keys")
}

#[test]
fn restore_sets_key_files_aside_whose_passphrase_is_lost() -> anyhow::Result<()> {
    run("lost_passphrase")
}

#[test]
fn rotate_replaces_a_root_whose_key_is_lost() -> anyhow::Result<()> {
    run("new_root_on_request")
}

#[test]
fn server_writes_a_backup_with_its_admin_log_after_a_deletion() -> anyhow::Result<()> {
    run("own_backups")
}

mod as_root {
    #[test]
    fn restore_gives_keys_and_logs_to_the_user_of_the_server() -> anyhow::Result<()> {
        super::run("server_of_another_user")
    }
}
