//! The table `[tls]`. The steps are in `tls_settings.sh`.

use crate::scenario::run;

#[test]
fn listeners_with_lists_refuse_other_offers_and_stay_well() -> anyhow::Result<()> {
    run("tls_settings.sh", "listeners")
}

#[test]
fn join_cluster_without_a_default_group_succeeds() -> anyhow::Result<()> {
    run("tls_settings.sh", "joining")
}

#[test]
fn migrate_config_with_tls_settings_converts_them() -> anyhow::Result<()> {
    run("tls_settings.sh", "conversion")
}
