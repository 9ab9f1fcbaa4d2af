//! The order of a process's identities, and the expiry of entries. The steps are in `entry_order.sh`.

fn run(scenario: &str) -> anyhow::Result<()> {
    crate::scenario::run("entry_order.sh", scenario)
}

#[test]
fn entry_create_keeps_the_first_identity_also_without_a_quorum() -> anyhow::Result<()> {
    run("new_entries")
}

#[test]
fn entries_of_spire_keep_their_order_by_id() -> anyhow::Result<()> {
    run("order_of_spire")
}

#[test]
fn entry_that_expires_is_withdrawn_also_in_an_outage() -> anyhow::Result<()> {
    run("expiry")
}

#[test]
fn agent_whose_clock_is_ahead_serves_tokens_and_unexpired_entries() -> anyhow::Result<()> {
    run("host_ahead")
}
