//! `[metrics.tls]` of the server and the agent. The steps are in `metrics_tls.sh`.

use crate::scenario::run;

#[test]
fn scrape_with_files_needs_a_client_of_the_current_ca() -> anyhow::Result<()> {
    run("metrics_tls.sh", "files")
}

#[test]
fn scrape_with_svids_needs_an_authorized_id_of_this_cluster() -> anyhow::Result<()> {
    run("metrics_tls.sh", "svids")
}

#[test]
fn validate_wrong_table_names_the_key() -> anyhow::Result<()> {
    run("metrics_tls.sh", "mistakes")
}
