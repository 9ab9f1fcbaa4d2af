//! A department has one cluster, which is repaired, replaced and retired. The steps are in `department_clusters.sh`.

use crate::scenario::run;

#[test]
fn second_cluster_needs_replaces() -> anyhow::Result<()> {
    run("department_clusters.sh", "second_cluster")
}

#[test]
fn lost_server_is_replaced_while_the_parent_is_down() -> anyhow::Result<()> {
    run("department_clusters.sh", "lost_server")
}

#[test]
fn recovered_survivor_signs_while_the_parent_is_down() -> anyhow::Result<()> {
    run("department_clusters.sh", "recovery")
}

#[test]
fn recovered_copy_beside_the_real_cluster_needs_a_decision() -> anyhow::Result<()> {
    run("department_clusters.sh", "recovered_copy")
}

#[test]
fn retire_child_after_a_takeover_fails_for_the_copys_ca_and_readmits_the_servers()
-> anyhow::Result<()> {
    run("department_clusters.sh", "takeover")
}

#[test]
fn department_retire_removes_all_that_it_has() -> anyhow::Result<()> {
    run("department_clusters.sh", "retire")
}

#[test]
fn department_retire_needs_its_clusters_confirmation_or_force() -> anyhow::Result<()> {
    run("department_clusters.sh", "retire_while_off")
}

#[test]
fn parent_restored_to_before_a_department_names_the_invitation_that_reconnects_it()
-> anyhow::Result<()> {
    run("department_clusters.sh", "restored_parent")
}

#[test]
fn retired_cluster_and_its_backup_cannot_attach_again() -> anyhow::Result<()> {
    run("department_clusters.sh", "stays_retired")
}

#[test]
fn enrolment_of_another_department_is_refused() -> anyhow::Result<()> {
    run("department_clusters.sh", "wrong_enrolment")
}

#[test]
fn suspended_department_vouches_for_nobody() -> anyhow::Result<()> {
    run("department_clusters.sh", "suspended")
}

mod as_root {
    use super::run;

    #[test]
    fn lock_reaches_a_department_whose_leader_cannot_reach_the_parent() -> anyhow::Result<()> {
        run("department_clusters.sh", "leader_cut_off")
    }
}
