//! Events outlive crashes, lost servers and full disks. The steps are in `audit_log.sh`.

fn run(scenario: &str) -> anyhow::Result<()> {
    crate::scenario::run("audit_log.sh", scenario)
}

#[test]
fn trace_after_servers_are_lost_one_by_one_finds_their_events() -> anyhow::Result<()> {
    run("lost_servers")
}

#[test]
fn search_and_archive_after_a_disk_is_set_back_read_the_copy() -> anyhow::Result<()> {
    run("older_disk")
}

#[test]
fn search_after_a_disk_is_set_back_needs_no_later_event() -> anyhow::Result<()> {
    run("quiet_older_disk")
}

#[test]
fn stop_right_after_signing_waits_for_the_copy() -> anyhow::Result<()> {
    run("stop_right_after_signing")
}

#[test]
fn copy_while_its_holder_is_down_moves_to_another_server() -> anyhow::Result<()> {
    run("holder_is_down")
}

#[test]
fn withdrawal_right_before_a_crash_is_signed() -> anyhow::Result<()> {
    run("crash_after_withdrawals")
}

/// Only root can mount file systems, and set a login UID.
mod as_root {
    use super::run;

    #[test]
    fn search_after_sudo_names_the_user_who_logged_in() -> anyhow::Result<()> {
        run("sudo_names_the_login")
    }

    #[test]
    fn one_full_disk_moves_workloads_to_other_servers() -> anyhow::Result<()> {
        run("one_full_disk")
    }

    #[test]
    fn all_disks_full_refuses_only_workloads_and_loses_no_event() -> anyhow::Result<()> {
        run("all_full_disks")
    }
}
