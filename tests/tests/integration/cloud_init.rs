//! The user data of `docs/guides/hosts.md#cloud-init`. The steps are in `cloud_init.sh`.

#[test]
fn user_data_with_a_reboot_before_its_commands_joins() -> anyhow::Result<()> {
    crate::scenario::run("cloud_init.sh", "reboot_before_commands")
}
