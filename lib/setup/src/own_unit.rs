//! Finds the settings that a systemd unit lacks. The packages' units have them all, but an operator's own unit
//! does not gain them in an upgrade.

use std::path::Path;

use crate::service::systemctl;

const PROPERTIES: &str = "--property=Id,ExecStart,Restart,After,FileDescriptorStoreMax,RuntimeDirectory,\
                          RuntimeDirectoryPreserve,LimitMEMLOCK";
/// The Workload API, the admin API and the broker.
const AGENT_SOCKETS: u32 = 3;

/// One warning for each setting that a service lacks which runs an agent with this configuration file.
#[must_use]
pub fn agent_unit_warnings(config_file: &Path) -> Vec<String> {
    let has_cgroup_v2 = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
    warnings(&services(), config_file, |unit| {
        lacking_for_agent(unit, has_cgroup_v2)
    })
}

/// The same for a server that has its keys in an HSM.
#[must_use]
pub fn hsm_server_unit_warnings(config_file: &Path) -> Vec<String> {
    warnings(&services(), config_file, lacking_for_hsm)
}

/// The lines that `systemctl show` prints for one unit.
#[derive(Clone, Copy)]
struct Unit<'a>(&'a str);

impl<'a> Unit<'a> {
    /// Empty if this version of systemd does not know the property.
    fn get(self, property: &str) -> &'a str {
        let mut lines = self.0.lines();
        let value = lines.find_map(|line| line.strip_prefix(property)?.strip_prefix('='));
        value.unwrap_or_default()
    }

    fn runs(self, config_file: &Path) -> bool {
        let mut words = self.get("ExecStart").split([' ', '=']);
        words.any(|word| word == "run") && words.any(|word| Path::new(word) == config_file)
    }
}

/// The properties of all loaded services, also stopped ones; empty if systemd does not run or does not answer.
fn services() -> String {
    if !Path::new("/run/systemd/system").exists() {
        return String::new();
    }
    systemctl(&["show", "--all", PROPERTIES, "*.service"]).unwrap_or_default()
}

fn warnings(
    services: &str,
    config_file: &Path,
    lacking: impl Fn(Unit<'_>) -> Vec<&'static str>,
) -> Vec<String> {
    let config_file = std::path::absolute(config_file).unwrap_or_else(|_| config_file.to_owned());
    let mut warnings = Vec::new();
    let units = services.split("\n\n").map(Unit);
    for unit in units.filter(|unit| unit.runs(&config_file)) {
        let name = unit.get("Id");
        warnings.extend(
            lacking(unit).into_iter().map(|setting| {
                format!("{name} lacks {setting}; add it with `systemctl edit {name}`")
            }),
        );
    }
    warnings
}

fn lacking_for_agent(unit: Unit<'_>, has_cgroup_v2: bool) -> Vec<&'static str> {
    let stored = unit.get("FileDescriptorStoreMax").parse::<u32>();
    // systemd shows the unit for which dbus.service is an alias.
    let is_bus = |name: &str| {
        matches!(
            name,
            "dbus.service" | "dbus-broker.service" | "dbus-daemon.service"
        )
    };
    let checks = [
        (
            stored.is_ok_and(|count| count < AGENT_SOCKETS),
            "FileDescriptorStoreMax=16, so calls of workloads fail while the agent restarts",
        ),
        (
            !unit.get("RuntimeDirectory").is_empty()
                && unit.get("RuntimeDirectoryPreserve") == "no",
            "RuntimeDirectoryPreserve=yes, so a restart deletes the agent's files in /run",
        ),
        (
            !unit.get("After").split(' ').any(is_bus),
            "After=dbus.service, so the cluster may report this host as silent after it is powered off",
        ),
        (
            !has_cgroup_v2 && unit.get("LimitMEMLOCK") != "infinity",
            "LimitMEMLOCK=infinity, so keys can be written to swap",
        ),
    ];
    let lacking = checks.into_iter().filter(|(is_lacking, _)| *is_lacking);
    lacking.map(|(_, setting)| setting).collect()
}

fn lacking_for_hsm(unit: Unit<'_>) -> Vec<&'static str> {
    match unit.get("Restart") {
        "always" | "on-failure" => Vec::new(),
        _ => vec![
            "Restart=on-failure, so the server stays down if it exits because calls to the HSM hang",
        ],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVICES: &str = "\
Restart=no
ExecStart={ path=/bin/agent ; argv[]=/bin/agent run -config=/etc/own.toml ; ignore_errors=no }
FileDescriptorStoreMax=0
LimitMEMLOCK=8388608
RuntimeDirectoryPreserve=no
RuntimeDirectory=agent
Id=own.service
After=dbus.socket basic.target

Restart=on-failure
ExecStart={ path=/bin/agent ; argv[]=/bin/agent run -config /etc/complete.toml ; ignore_errors=no }
FileDescriptorStoreMax=16
LimitMEMLOCK=infinity
RuntimeDirectoryPreserve=no
RuntimeDirectory=
Id=complete.service
After=basic.target dbus-broker.service

Restart=no
ExecStart={ path=/bin/server ; argv[]=/bin/server backup full -config /etc/complete.toml ; ignore_errors=no }
Id=backup.service
";

    fn named_settings(file: &str, lacking: impl Fn(Unit<'_>) -> Vec<&'static str>) -> Vec<String> {
        let warnings = warnings(SERVICES, Path::new(file), lacking);
        let heads = warnings.iter().filter_map(|line| line.split_once('='));
        heads.map(|(head, _)| head.to_owned()).collect()
    }

    #[test]
    fn warnings_unit_of_an_agent_names_each_lacking_setting() {
        let expected = [
            "own.service lacks FileDescriptorStoreMax",
            "own.service lacks RuntimeDirectoryPreserve",
            "own.service lacks After",
            "own.service lacks LimitMEMLOCK",
        ];
        let with_v1 = named_settings("/etc/own.toml", |unit| lacking_for_agent(unit, false));
        assert_eq!(with_v1, expected);
        let with_v2 = named_settings("/etc/own.toml", |unit| lacking_for_agent(unit, true));
        assert_eq!(with_v2, expected[..3]);
    }

    #[test]
    fn warnings_server_that_is_not_restarted_names_the_setting() {
        let found = named_settings("/etc/own.toml", lacking_for_hsm);
        assert_eq!(found, ["own.service lacks Restart"]);
    }

    #[test]
    fn warnings_complete_unit_or_other_file_names_nothing() {
        for file in ["/etc/complete.toml", "/etc/own"] {
            let of_agent = named_settings(file, |unit| lacking_for_agent(unit, false));
            assert_eq!(of_agent, [""; 0]);
            assert_eq!(named_settings(file, lacking_for_hsm), [""; 0]);
        }
    }
}
