//! Starts the services that failed before the host joined, because systemd skipped their units `chancery-svid@NAME`.

use crate::service::systemctl;
use crate::{Machine, Program};

impl Machine<'_> {
    /// Starts the skipped units, their services, and the enabled units that require those. They wait for an SVID.
    ///
    /// # Errors
    /// `systemctl` fails.
    pub fn start_skipped_svid_units(&mut self) -> anyhow::Result<()> {
        let is_agent = matches!(self.program, Program::Agent);
        if !is_agent || self.is_dry_run() || !self.is_packaged() || !self.has_systemd() {
            return Ok(());
        }
        let listed = systemctl(&[
            "list-units",
            "--plain",
            "--full",
            "--no-legend",
            "--state=inactive",
            "chancery-svid@*",
        ])?;
        for unit in listed.lines().filter_map(|l| l.split_whitespace().next()) {
            let Some(service) = unit.strip_prefix("chancery-svid@") else {
                continue;
            };
            // A service with a job is about to start, perhaps as soon as this command ends.
            if show(service, "ActiveState,Job")? == ["inactive"]
                || systemctl(&["is-enabled", unit]).is_err()
            {
                continue;
            }
            let services = with_dependents(service)?;
            // Lifts systemd's limit of starts.
            let _ = systemctl(&["reset-failed", "--", service]);
            let mut start = vec!["start", "--no-block", "--", unit];
            start.extend(services.iter().map(String::as_str));
            systemctl(&start)?;
            self.say(&format!(
                "Starting {}, which waits for an SVID; see `systemctl status {unit}`",
                services.join(" and ")
            ))?;
        }
        Ok(())
    }
}

/// The service, and the enabled units that cannot run without it.
fn with_dependents(service: &str) -> anyhow::Result<Vec<String>> {
    let mut units = vec![service.to_owned()];
    let mut next = 0;
    while let Some(unit) = units.get(next) {
        for dependent in show(unit, "RequiredBy,BoundBy")? {
            if !units.contains(&dependent) && is_enabled(&dependent) {
                units.push(dependent);
            }
        }
        next += 1;
    }
    Ok(units)
}

/// False for a static unit, such as the service of a timer.
fn is_enabled(unit: &str) -> bool {
    systemctl(&["is-enabled", "--", unit]).is_ok_and(|state| state.starts_with("enabled"))
}

fn show(unit: &str, properties: &str) -> anyhow::Result<Vec<String>> {
    let values = systemctl(&["show", "--value", "--property", properties, "--", unit])?;
    Ok(values.split_whitespace().map(str::to_owned).collect())
}
