//! Runs `hsm check` as the service will use the token: root may reach a token that the service cannot.

use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;
use std::process::{Command, Output};

use anyhow::{Context as _, bail};
use chancery_base::secrets;
use chancery_config::set_key;
use chancery_server_config::{Keys, PinSource};
use chancery_setup::Machine;
use toml::Table;

use super::draft::{Draft, temporary, text};
use crate::app::lock_data_dir;

const SERVICE_ADVICE: &str = "\nThe check ran as the service, not as root. If the library needs a group, a folder or a device, \
    allow it with `systemctl edit chancery`; see docs/getting-started/install.md";

/// Returns the report.
pub(super) fn run(machine: &mut Machine<'_>, draft: &Draft) -> anyhow::Result<String> {
    let mut table = draft.table.clone();
    table.remove("upstream");
    // The data directory records a refused PIN, so that a repeat does not lock the token.
    let scratch = tempfile::tempdir()?;
    let data_dir = match &draft.config.data_dir {
        dir if dir.exists() || !machine.is_dry_run() => dir.clone(),
        _ if machine.is_packaged() => machine.data_dir(),
        _ => scratch.path().to_owned(),
    };
    let _lock = lock_data_dir(&data_dir)?;
    set_key(&mut table, "data_dir", text(&data_dir));
    let output = match machine.has_systemd() {
        true => in_unit(machine, draft, &table)?,
        false => in_child(machine, draft, table, &data_dir)?,
    };
    let report = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        for line in report.lines().filter(|line| line.contains("no: ")) {
            machine.say(&line.replace("`chancery hsm retry`", "this command and -retryPin"))?;
        }
        bail!(
            "{}{}",
            String::from_utf8_lossy(&output.stderr)
                .trim()
                .trim_start_matches("Error: "),
            if machine.is_packaged() {
                SERVICE_ADVICE
            } else {
                ""
            }
        );
    }
    Ok(report)
}

fn in_unit(machine: &Machine<'_>, draft: &Draft, table: &Table) -> anyhow::Result<Output> {
    let own_credentials = format!("/run/credentials/{}/", machine.check_unit());
    let config = table
        .to_string()
        .replace("/run/credentials/chancery.service/", &own_credentials);
    let mut credentials = vec![("chancery.toml", config.as_bytes())];
    credentials.extend(
        draft
            .pin
            .as_ref()
            .map(|pin| ("chancery.pin", pin.as_slice())),
    );
    let retry = if draft.retry_pin { " -retryPin" } else { "" };
    machine.run_as_service(
        &format!("hsm check -config {own_credentials}chancery.toml{retry}"),
        &credentials,
    )
}

/// Without systemd, a package still has the user and the variables of its service.
fn in_child(
    machine: &Machine<'_>,
    draft: &Draft,
    mut table: Table,
    data_dir: &Path,
) -> anyhow::Result<Output> {
    let program = std::env::current_exe()?;
    let mut command = Command::new(&program);
    let mut pin = draft.pin.clone();
    let mut owner = None;
    if machine.is_packaged() {
        command = Command::new("setpriv");
        command
            .args(["--reuid=chancery", "--regid=chancery", "--init-groups"])
            .arg(program);
        let defaults = std::fs::read_to_string("/etc/default/chancery").unwrap_or_default();
        let variables = defaults
            .lines()
            .map(str::trim)
            .filter(|line| !line.starts_with(['#', ';']))
            .filter_map(|line| line.split_once('='))
            .map(|(name, value)| (name.trim(), value.trim().trim_matches(['"', '\''])));
        command.envs(variables);
        owner = Some(data_dir.metadata()?.uid());
        // Only root can read the stored credential.
        let stored = machine.secret("pin");
        if pin.is_none()
            && matches!(&draft.config.keys, Keys::Pkcs11(token) if token.pin == Some(PinSource::File(stored.clone())))
        {
            pin = Some(secrets::pin(&stored).read()?);
        }
    }
    let for_child = |bytes: &[u8]| {
        temporary(bytes).and_then(|file| fchown(file.as_file(), owner, None).map(|()| file))
    };
    let pin = pin.map(|pin| for_child(&pin)).transpose()?;
    let link = data_dir.join("chancery.pin");
    if let Some(pin) = &pin {
        // The record is written beside the PIN file. An interrupted check may have left its link.
        if link.is_symlink() {
            std::fs::remove_file(&link)?;
        }
        std::os::unix::fs::symlink(pin.path(), &link)?;
        set_key(&mut table, "keys.pkcs11.pin_file", text(&link));
    }
    let config = for_child(table.to_string().as_bytes())?;
    let output = command
        .args(["hsm", "check", "-config"])
        .arg(config.path())
        .args(draft.retry_pin.then_some("-retryPin"))
        .output();
    if pin.is_some() {
        std::fs::remove_file(&link)?;
    }
    output.with_context(|| format!("cannot run {}", command.get_program().display()))
}
