//! A server whose agent port is full, as users meet it. The steps are in `full_port.sh`.

#[test]
fn full_port_refuses_a_host_with_the_cause_and_admits_administrators_and_departments()
-> anyhow::Result<()> {
    crate::scenario::run("full_port.sh", "one_connection")
}
