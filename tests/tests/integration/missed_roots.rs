//! Hosts and departments that are off while the roots are replaced. The steps are in `missed_roots.sh`.

fn run(scenario: &str) -> anyhow::Result<()> {
    crate::scenario::run("missed_roots.sh", scenario)
}

#[test]
fn rotate_compromised_interrupted_is_reported_and_absent_hosts_return() -> anyhow::Result<()> {
    run("compromised")
}

#[test]
fn replace_last_server_that_an_absent_host_knows_is_refused_until_it_connects() -> anyhow::Result<()>
{
    run("replaced")
}

#[test]
#[cfg(target_arch = "x86_64")]
fn return_nine_days_after_the_parent_rotated_works_for_department_and_host() -> anyhow::Result<()> {
    run("department")
}
