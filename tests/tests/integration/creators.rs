//! Invitations, tokens and guests end with the role of their creator. The steps are in `creators.sh`.

use crate::scenario::run;

#[test]
fn lock_person_ends_a_chain_of_guests_and_their_tokens() -> anyhow::Result<()> {
    run("creators.sh", "locked_person")
}

#[test]
fn new_sign_in_cancels_nothing() -> anyhow::Result<()> {
    run("creators.sh", "new_sign_in")
}

#[test]
fn lock_person_names_a_namesake_in_a_department() -> anyhow::Result<()> {
    run("creators.sh", "departments")
}
