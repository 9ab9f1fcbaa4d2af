//! `hsm init`, `hsm check` and `hsm bench`: they use the token directly.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use chancery_hsm::pkcs11::{InitOutcome, Pace, Survey, init_token, pace, survey};
use chancery_hsm::{KeyId, KeyRef, KeyType, Pkcs11Config, SignerError};
use chancery_server_cli::{Host, HsmBench, HsmCheck, HsmInit};

use crate::config::{Config, Keys};

/// Prefix of the labels of all authorities' keys, of any cluster.
const LABELS: &str = "chancery/";

pub(super) fn init(verb: &HsmInit, host: &mut Host<'_>) -> anyhow::Result<()> {
    let (token, _) = configured(&verb.config)?;
    let outcome = init_token(&token, &verb.so_pin_file)?;
    host.out(&initialised(&outcome))?;
    Ok(())
}

pub(super) fn check(verb: &HsmCheck, host: &mut Host<'_>) -> anyhow::Result<()> {
    let (token, needed) = configured(&verb.config)?;
    let survey = survey(&token, LABELS).map_err(with_advice)?;
    let (report, missing) = checked(&token, &survey, needed);
    host.out(&report)?;
    if missing > 0 {
        bail!(
            "the token is not fit for this configuration; faults shown above as \"no\": {missing}"
        );
    }
    Ok(())
}

pub(super) fn bench(verb: &HsmBench, host: &mut Host<'_>) -> anyhow::Result<()> {
    let (mut token, configured_type) = configured(&verb.config)?;
    let named = |name: &String| {
        let known = KeyType::ALL
            .into_iter()
            .find(|known| known.as_str() == name);
        known.with_context(|| format!("unknown key type {name}"))
    };
    let types = match verb.key_types.as_slice() {
        [] => vec![configured_type],
        names => names.iter().map(named).collect::<Result<_, _>>()?,
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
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
            let measured = runtime.block_on(pace(&token, &key, key_type, duration));
            let row = row(key_type, &measured.map_err(with_advice)?);
            host.out(&format!("{}{row}", std::mem::take(&mut head)))?;
        }
    }
    Ok(())
}

/// The configured token, and the type of the keys that the server would make. The directories in the
/// configuration are not checked: these verbs do not use them.
fn configured(config: &Path) -> anyhow::Result<(Pkcs11Config, KeyType)> {
    let config = Config::load(config)?;
    let key_type = crate::app::key_type(config.issuance.ca_key_type);
    let no_token =
        |backend| anyhow!("there is no token: keys.backend is \"{backend}\", set it to \"pkcs11\"");
    match config.keys {
        Keys::Pkcs11(token) => {
            let token = crate::app::pkcs11_config(&token, &config.data_dir)
                .map_err(|problem| anyhow!("{problem}"))?;
            Ok((token, key_type))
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
            "{error}: correct [keys.pkcs11], or have `chancery hsm init` initialise a token"
        ),
        error => error.into(),
    }
}

/// The report of a survey, and how much is missing for a server with keys of the `needed` type.
fn checked(config: &Pkcs11Config, survey: &Survey, needed: KeyType) -> (String, usize) {
    let mut missing = 0;
    let mut text = String::new();
    let mut line = |name: &str, what: String| {
        // Writing to a string does not fail.
        let _ = writeln!(text, "{name:<11}{what}");
    };
    line(
        "module",
        format!("{}, {}", survey.library, config.module.display()),
    );
    let token = &survey.token;
    line(
        "token",
        format!(
            "{}, {} of {}",
            token.name(),
            token.model.trim(),
            token.manufacturer.trim()
        ),
    );
    let (wanted, limit) = (u64::from(config.sessions), token.sessions_max);
    line(
        "sessions",
        match limit {
            None => format!("no limit; {wanted} sign, 2 more are used"),
            Some(limit) if limit >= wanted + 2 => {
                format!("at most {limit}; {wanted} sign, 2 more are used")
            }
            Some(limit) => {
                missing += usize::from(limit < 3);
                format!(
                    "at most {limit}: fewer than the {wanted} of keys.pkcs11.sessions sign, 2 more are used"
                )
            }
        },
    );
    line(
        "PIN",
        match &survey.login {
            Ok(()) => format!("taken, {}", config.pin_file.display()),
            Err(error) => {
                missing += 1;
                format!("no: {error}")
            }
        },
    );
    for (key_type, lacks) in &survey.key_types {
        let configured = if *key_type == needed {
            missing += lacks.len();
            " (issuance.ca_key_type)"
        } else {
            ""
        };
        let what = if lacks.is_empty() {
            "can be made and used".to_owned()
        } else {
            format!("no: {}", lacks.join("; "))
        };
        line(key_type.as_str(), format!("{what}{configured}"));
    }
    if survey.login.is_ok() {
        line("keys", format!("{} of Chancery's", survey.keys.len()));
        for seen in &survey.keys {
            let key = &seen.listing.key;
            match &seen.key_type {
                Ok(key_type) => line("", format!("{key_type} {key}")),
                Err(error) => {
                    missing += 1;
                    line("", format!("no: {error}"));
                }
            }
        }
        line(
            "signature",
            match &survey.signature {
                None if survey.keys.is_empty() => {
                    "none made: no key of Chancery's is there yet".into()
                }
                None => "none made: no key above can be used".into(),
                Some(Ok(took)) => format!("made and verified in {:.1} ms", millis(*took)),
                Some(Err(error)) => {
                    missing += 1;
                    format!("no: {error}")
                }
            },
        );
    }
    (text, missing)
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
    use chancery_hsm::pkcs11::TokenInfo;
    use chancery_server_cli::KEY_TYPES;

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
