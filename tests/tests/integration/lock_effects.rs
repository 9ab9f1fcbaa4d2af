//! What `lock`, `rekey` and `rotate -compromised` report. The steps are in `lock_effects.sh`.

use crate::scenario::run;

#[test]
fn lock_names_its_matches_or_similar_names() -> anyhow::Result<()> {
    run("lock_effects.sh", "matches")
}

#[test]
fn rotate_downstream_revokes_published_keys_for_good() -> anyhow::Result<()> {
    run("lock_effects.sh", "published_keys")
}

#[test]
fn rotate_compromised_does_not_wait_for_an_evicted_host() -> anyhow::Result<()> {
    run("lock_effects.sh", "evicted_host")
}

#[test]
fn rotate_compromised_ends_sign_ins_and_keeps_the_root_out() -> anyhow::Result<()> {
    run("lock_effects.sh", "after_rotation")
}
