//! Advertised addresses that lead to another cluster, or nowhere. The steps are in `addresses.sh`.

fn run(scenario: &str) -> anyhow::Result<()> {
    crate::scenario::run("addresses.sh", scenario)
}

#[test]
fn learned_address_of_another_cluster_is_not_used_by_host_or_department() -> anyhow::Result<()> {
    run("other_cluster")
}

#[test]
fn learned_address_after_restores_works_without_the_configured_one() -> anyhow::Result<()> {
    run("restored")
}

#[test]
fn external_address_is_handed_out_and_inner_names_raise_no_warning() -> anyhow::Result<()> {
    run("external")
}
