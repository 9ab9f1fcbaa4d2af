//! Departments obey their parent's revocation of a root. The steps are in `revoked_roots.sh`.

fn run(scenario: &str) -> anyhow::Result<()> {
    crate::scenario::run("revoked_roots.sh", scenario)
}

#[test]
fn rotate_compromised_department_with_a_stopped_server_drops_the_root() -> anyhow::Result<()> {
    run("stopped_server")
}

#[test]
fn revoke_suspended_department_drops_the_root_and_works_after_resume() -> anyhow::Result<()> {
    run("suspended")
}

#[test]
fn rotate_compromised_names_a_stopped_department_until_it_returns() -> anyhow::Result<()> {
    run("stopped_department")
}

#[test]
fn enrolment_with_a_revoked_root_is_no_fallback_for_old_or_new_servers() -> anyhow::Result<()> {
    run("stolen_parent")
}

#[test]
fn new_server_finds_the_parent_although_its_enrolment_is_outdated() -> anyhow::Result<()> {
    run("moved_parent")
}
