//! The claims, subject fields and IP addresses of entries, from the command line to the workload. The
//! steps are in `svid_values.sh`.

fn run(scenario: &str) -> anyhow::Result<()> {
    crate::scenario::run("svid_values.sh", scenario)
}

#[test]
fn values_of_an_entry_reach_its_svids_and_replace_cached_ones() -> anyhow::Result<()> {
    run("issued")
}

#[test]
fn values_that_are_reserved_invalid_or_ambiguous_are_refused() -> anyhow::Result<()> {
    run("refused")
}

#[test]
fn values_in_a_set_are_exported_and_change_together() -> anyhow::Result<()> {
    run("sets")
}

#[test]
fn allowance_of_a_department_binds_its_administrators() -> anyhow::Result<()> {
    run("department")
}

#[test]
fn privileged_entry_for_a_host_that_an_editor_has_chosen_needs_force() -> anyhow::Result<()> {
    run("editors_hosts")
}

#[test]
fn allowance_of_a_department_binds_its_own_cluster() -> anyhow::Result<()> {
    run("own_cluster")
}
