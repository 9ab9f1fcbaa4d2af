//! `hsm init`, `hsm check` and `hsm bench`: they use the token directly.

mod check;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use chancery_admin_client::{Format, Host, output};
use chancery_commands::{HsmBench, HsmInit};
use chancery_hsm::pkcs11::{InitOutcome, Pace, init_token, pace};
use chancery_hsm::{KeyId, KeyRef, KeyType, Pkcs11Config, SignerError};
use chancery_server_config::{Config, Keys};

pub(super) use self::check::check;
pub(crate) use self::check::second_process;

pub(super) fn init(verb: &HsmInit, host: &mut Host<'_>) -> anyhow::Result<()> {
    let (token, _) = configured(&verb.config)?;
    let outcome = init_token(&token, &verb.so_pin_file)?;
    host.out(&initialised(&outcome))?;
    Ok(())
}

pub(super) fn bench(verb: &HsmBench, host: &mut Host<'_>) -> anyhow::Result<()> {
    let (mut token, config) = configured(&verb.config)?;
    let named = |name: &String| {
        let known = KeyType::ALL
            .into_iter()
            .find(|known| known.as_str() == name);
        known.with_context(|| format!("unknown key type {name}"))
    };
    let types = match verb.key_types.as_slice() {
        [] => vec![crate::app::key_type(config.issuance.ca_key_type)],
        names => names.iter().map(named).collect::<Result<_, _>>()?,
    };
    let runtime = runtime()?;
    // Printed with the first row, so that an error has no empty table above it.
    let mut head = "key type   sessions  signatures/s   p50 ms   p99 ms   worst ms\n";
    for key_type in types {
        for sessions in &verb.sessions {
            token.sessions = *sessions;
            let id: [u8; KeyId::BYTES] = chancery_base::environment::random();
            let key = KeyRef {
                id: KeyId::new(id),
                label: format!("chancery-bench/{}", hex::encode(id)),
            };
            let duration = Duration::from_secs(verb.seconds);
            let measured = runtime
                .block_on(pace(&token, &key, key_type, duration))
                .map_err(with_advice)?;
            host.out(&match verb.output {
                Format::Json => output::value_json(&row_json(key_type, &measured))?,
                Format::Pretty | Format::Table => {
                    std::mem::take(&mut head).to_owned() + &row(key_type, &measured)
                }
            })?;
        }
    }
    Ok(())
}

pub(super) fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder
        .enable_all()
        .build()
        .context("cannot start the runtime")
}

/// The configured token, and the whole configuration. Its directories are not checked: these verbs
/// do not use them.
fn configured(config: &Path) -> anyhow::Result<(Pkcs11Config, Config)> {
    let config = Config::load(config)?;
    let no_token =
        |backend| anyhow!("there is no token: keys.backend is \"{backend}\", set it to \"pkcs11\"");
    match &config.keys {
        Keys::Pkcs11(token) => {
            let token = chancery_server_config::pkcs11_config(token, &config.data_dir)
                .map_err(|problem| anyhow!("{problem}"))?;
            Ok((token, config))
        }
        Keys::Memory => Err(no_token("memory")),
        Keys::Disk(_) => Err(no_token("disk")),
        Keys::Plugin { .. } => Err(no_token("plugin")),
    }
}

/// Adds what to do if the token was not found.
fn with_advice(error: SignerError) -> anyhow::Error {
    match error {
        SignerError::TokenNotFound { .. } => anyhow!(
            "{error}: correct [keys.pkcs11], or initialise a token with `chancery hsm init`"
        ),
        error => error.into(),
    }
}

fn millis(took: Duration) -> f64 {
    took.as_secs_f64() * 1_000.0
}

fn row(key_type: KeyType, pace: &Pace) -> String {
    format!(
        "{:<10} {:>8}  {:>12.0} {:>8.2} {:>8.2} {:>10.2}\n",
        key_type.as_str(),
        pace.sessions,
        pace.per_second(),
        millis(pace.percentile(50)),
        millis(pace.percentile(99)),
        millis(pace.percentile(100)),
    )
}

fn row_json(key_type: KeyType, pace: &Pace) -> serde_json::Value {
    serde_json::json!({
        "key_type": key_type.as_str(),
        "sessions": pace.sessions,
        "signatures_per_second": pace.per_second(),
        "p50_ms": millis(pace.percentile(50)),
        "p99_ms": millis(pace.percentile(99)),
        "worst_ms": millis(pace.percentile(100)),
    })
}

fn initialised(outcome: &InitOutcome) -> String {
    match outcome {
        InitOutcome::Initialised(token) => format!("Token {} initialised.\n", token.name()),
        InitOutcome::AlreadyThere(token) => format!(
            "Token {} is there already; nothing was changed.\n",
            token.name()
        ),
    }
}

#[cfg(test)]
mod tests {
    use chancery_commands::KEY_TYPES;
    use chancery_hsm::pkcs11::TokenInfo;

    use super::*;
    use crate::local_verbs::tests::run;

    #[test]
    fn key_types_of_the_command_line_are_those_of_the_signer() {
        assert_eq!(KEY_TYPES, KeyType::ALL.map(KeyType::as_str));
    }

    fn init_with(keys: &str) -> (String, bool) {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("chancery.toml");
        let text = format!(
            "trust_domain = \"example.org\"\ndata_dir = \"/nowhere/data\"\n\
             [api]\naddress = \"127.0.0.1:8081\"\n{keys}"
        );
        std::fs::write(&file, text).unwrap();
        let file = file.display().to_string();
        let line = ["hsm", "init", "-config", &file, "-soPinFile", "/nowhere/so"];
        let outcome = run(&line, "");
        assert_eq!(outcome.out, "");
        (outcome.err, outcome.success)
    }

    #[test]
    fn hsm_init_keys_in_memory_or_on_disk_fails() {
        let disk = "[keys]\nbackend = \"disk\"\n[keys.disk]\ndirectory = \"/nowhere/keys\"\n";
        for (backend, keys) in [("memory", ""), ("disk", disk)] {
            let wanted = format!(
                "Error: there is no token: keys.backend is \"{backend}\", set it to \"pkcs11\"\n"
            );
            assert_eq!(init_with(keys), (wanted, false));
        }
    }

    #[test]
    fn hsm_init_missing_module_names_its_path() {
        let keys = "[keys]\nbackend = \"pkcs11\"\n[keys.pkcs11]\nmodule = \"/nowhere/libnone.so\"\n\
                    token_label = \"ca\"\npin_file = \"/nowhere/pin\"\n";
        let (said, success) = init_with(keys);
        assert!(!success);
        assert_eq!(
            said,
            "Error: no PKCS#11 module at /nowhere/libnone.so: \
             install the vendor's library or correct the path\n"
        );
    }

    #[test]
    fn initialised_says_whether_the_token_is_new() {
        let token = TokenInfo {
            label: "ca".into(),
            serial: "42".into(),
            manufacturer: String::new(),
            model: String::new(),
            sessions_max: None,
            login_required: true,
            pin_warning: None,
        };
        assert_eq!(
            initialised(&InitOutcome::Initialised(token.clone())),
            "Token \"ca\" (serial 42) initialised.\n"
        );
        assert_eq!(
            initialised(&InitOutcome::AlreadyThere(token)),
            "Token \"ca\" (serial 42) is there already; nothing was changed.\n"
        );
    }
}
