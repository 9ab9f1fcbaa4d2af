//! What a department's keys can do outside the department. The steps are in `department_keys.sh`.

use crate::scenario::run;

#[test]
fn rotate_in_isolated_department_succeeds_only_with_the_parent() -> anyhow::Result<()> {
    run("department_keys.sh", "isolated_rotation")
}

#[test]
fn rotate_downstream_interrupted_still_revokes_the_published_key() -> anyhow::Result<()> {
    run("department_keys.sh", "interrupted_rotation")
}

#[test]
fn children_stopped_department_is_unknown_until_it_returns() -> anyhow::Result<()> {
    run("department_keys.sh", "stopped_department")
}

#[test]
fn broker_with_svid_of_a_department_is_refused() -> anyhow::Result<()> {
    run("department_keys.sh", "forged_broker")
}

#[test]
fn broker_with_svid_of_a_sibling_department_is_refused() -> anyhow::Result<()> {
    run("department_keys.sh", "sibling_broker")
}

#[test]
fn lock_server_of_a_department_names_those_of_other_enrolments() -> anyhow::Result<()> {
    run("department_keys.sh", "second_enrolment")
}

#[test]
fn start_with_the_enrolment_of_another_department_does_not_attach() -> anyhow::Result<()> {
    run("department_keys.sh", "other_enrolment")
}

#[test]
fn status_with_a_replaced_enrolment_names_both_departments() -> anyhow::Result<()> {
    run("department_keys.sh", "replaced_enrolment")
}

#[test]
fn join_after_set_aside_moves_a_cluster_to_another_department() -> anyhow::Result<()> {
    run("department_keys.sh", "wrong_department")
}

#[test]
fn department_that_was_off_drops_the_key_that_the_parent_has_revoked() -> anyhow::Result<()> {
    run("department_keys.sh", "revoked_while_off")
}
