//! `hsm check`: shows whether a server will work with its token, in a report without secrets.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, bail};
use chancery_admin_client::Host;
use chancery_commands::HsmCheck;
use chancery_hsm::pkcs11::{Survey, Trial, sign_once, survey, try_key_type};
use chancery_hsm::{KeyId, KeyRef, KeyType, Pkcs11Config, Pkcs11Signer};
use chancery_server_config::Config;

use super::{configured, millis, runtime, with_advice};
use crate::app::key_type;

/// Prefix of the labels of all authorities' keys, of any cluster.
const LABELS: &str = "chancery/";
/// Marks the answer of the second process, because modules also print.
const PUBLIC_KEY: &str = "public key: ";

pub(in crate::local_verbs) fn check(verb: &HsmCheck, host: &mut Host<'_>) -> anyhow::Result<()> {
    let (token, config) = configured(&verb.config)?;
    if verb.retry_pin {
        chancery_hsm::pkcs11::retry_login(&token, false)?;
    }
    if let Some(key) = &verb.use_key {
        return use_key(token, key, host);
    }
    let survey = survey(&token, LABELS).map_err(with_advice)?;
    let tested = match survey.login {
        Ok(()) => test_keys(&token, &config, &verb.config, host.now_unix_s)?,
        Err(_) => Vec::new(),
    };
    let mut report = Report::default();
    report.token(&token, &survey);
    report.key_types(&survey, &configured_types(&config), &tested);
    if survey.login.is_ok() {
        report.keys(&survey);
        report.line("backup", backup(&token, &survey));
    }
    report.details(&token, &survey, &tested, host.commit);
    host.out(&report.text)?;
    if report.faults > 0 {
        bail!(
            "the token does not work with this configuration; failed checks, shown above as \"no\": {}",
            report.faults
        );
    }
    Ok(())
}

/// The types of the keys that the server creates, each with the first setting that names it.
fn configured_types(config: &Config) -> Vec<(KeyType, &'static str)> {
    let issuance = &config.issuance;
    let has_jwt_keys =
        !issuance.disable_jwt_svids || issuance.enable_wags || issuance.enable_access_tokens;
    let mut types: Vec<(KeyType, &str)> = Vec::new();
    for (is_used, of, setting) in [
        (true, issuance.ca_key_type, "issuance.ca_key_type"),
        (has_jwt_keys, issuance.jwt_key_type, "issuance.jwt_key_type"),
        (
            issuance.enable_wit_svids,
            issuance.wit_key_type,
            "issuance.wit_key_type",
        ),
    ] {
        if is_used && types.iter().all(|(known, _)| *known != key_type(of)) {
            types.push((key_type(of), setting));
        }
    }
    types
}

/// Tries a test key of every configured type.
fn test_keys(
    token: &Pkcs11Config,
    config: &Config,
    file: &Path,
    now_unix_s: i64,
) -> anyhow::Result<Vec<(KeyType, Trial)>> {
    Ok(runtime()?.block_on(async {
        let signer = Pkcs11Signer::open(token.clone()).await;
        let mut tested = Vec::new();
        for (key_type, _) in configured_types(config) {
            let second = |key: &KeyRef| second_process(file, key);
            let trial = match &signer {
                Ok(signer) => try_key_type(signer, key_type, now_unix_s, second).await,
                Err(error) => Trial {
                    passed: Vec::new(),
                    failed: vec![error.to_string()],
                },
            };
            tested.push((key_type, trial));
        }
        tested
    }))
}

/// Runs [`use_key`] in a new process, whose calls all have a deadline. Returns the public key.
pub(crate) fn second_process(config: &Path, key: &KeyRef) -> Result<Vec<u8>, String> {
    let output = std::env::current_exe().and_then(|program| {
        let mut command = Command::new(program);
        command.args(["hsm", "check", "-config"]).arg(config);
        command.args(["-useKey", &format!("{}:{}", key.id, key.label)]);
        command.stdin(Stdio::null()).output()
    });
    let output = output.map_err(|error| format!("cannot start it: {error}"))?;
    let after = |printed: &[u8], mark: &str| {
        let printed = String::from_utf8_lossy(printed);
        let mut lines = printed.lines().rev();
        lines.find_map(|line| line.strip_prefix(mark).map(str::to_owned))
    };
    let public = after(&output.stdout, PUBLIC_KEY).and_then(|der| hex::decode(der).ok());
    public.filter(|_| output.status.success()).ok_or_else(|| {
        after(&output.stderr, "Error: ")
            .unwrap_or_else(|| format!("it ended with {}", output.status))
    })
}

/// Signs with the key `ID:LABEL`, and prints its public key.
fn use_key(token: Pkcs11Config, key: &str, host: &mut Host<'_>) -> anyhow::Result<()> {
    let key = key.split_once(':').and_then(|(id, label)| {
        let id = KeyId::try_from(hex::decode(id).ok()?.as_slice()).ok()?;
        let label = label.to_owned();
        Some(KeyRef { id, label })
    });
    let key = key.context("-useKey needs 32 hexadecimal digits, a colon and a label")?;
    let public = runtime()?.block_on(async {
        let signer = Pkcs11Signer::open(token).await?;
        sign_once(&signer, &key).await
    })?;
    Ok(host.out(&format!("{PUBLIC_KEY}{}\n", hex::encode(public.spki_der)))?)
}

/// Whether the keys can be backed up.
fn backup(config: &Pkcs11Config, survey: &Survey) -> String {
    match (config.wrappable_keys, survey.keys.iter().filter(|key| !key.is_wrappable).count()) {
(true, 0) => "possible: keys may leave the token under a wrapping key".to_owned(),
(true, older) => format!("possible under a wrapping key, except for {older} of the keys above; rotate their authorities"),
(false, _) if survey.token.model.contains("YubiHSM") => "not possible: a YubiHSM exports keys only under a wrapping key; see keys.pkcs11.wrappable_keys".to_owned(),
(false, _) => "only if the vendor's tool copies keys that are not extractable; otherwise see keys.pkcs11.wrappable_keys".to_owned(),
}
}

#[derive(Default)]
struct Report {
    text: String,
    /// Problems that keep a server with this configuration from working.
    faults: usize,
}

impl Report {
    fn line(&mut self, name: &str, what: impl std::fmt::Display) {
        self.text.push_str(&format!("{name:<11}{what}\n"));
    }

    fn fault(&mut self, name: &str, why: impl std::fmt::Display) {
        self.faults += 1;
        self.line(name, format!("no: {why}"));
    }

    fn token(&mut self, config: &Pkcs11Config, survey: &Survey) {
        let token = &survey.token;
        self.line(
            "module",
            format!("{}, {}", survey.library, config.module.display()),
        );
        let (model, manufacturer) = (token.model.trim(), token.manufacturer.trim());
        self.line(
            "token",
            format!("{}, {model} of {manufacturer}", token.name()),
        );
        let wanted = u64::from(config.sessions);
        let sessions = match token.sessions_max {
            None => format!("no limit; {wanted} sign"),
            Some(limit) if limit >= wanted + 2 => format!("at most {limit}; {wanted} sign"),
            Some(limit) => {
                format!("at most {limit}: fewer than the {wanted} of keys.pkcs11.sessions sign")
            }
        };
        self.line("sessions", format!("{sessions}, 2 more are used"));
        match &survey.login {
            Ok(()) if survey.without_login => {
                self.line("PIN", "not used: the token is used without a login")
            }
            Ok(()) => self.line("PIN", format!("taken, {}", config.pin_file.display())),
            Err(error) => self.fault("PIN", error),
        }
    }

    /// A test key decides about its type. For other types only the list of mechanisms is known.
    fn key_types(
        &mut self,
        survey: &Survey,
        configured: &[(KeyType, &str)],
        tested: &[(KeyType, Trial)],
    ) {
        for (key_type, lacks) in &survey.key_types {
            let setting = configured.iter().find(|(of, _)| of == key_type);
            let setting = setting.map(|(_, setting)| format!(" ({setting})"));
            let trial = tested.iter().find(|(of, _)| of == key_type);
            let problems = match trial {
                Some((_, trial)) if trial.failed.is_empty() => Vec::new(),
                Some((_, trial)) => [&lacks[..], &trial.failed].concat(),
                None => lacks.clone(),
            };
            self.faults += usize::from(setting.is_some() && !problems.is_empty());
            let what = match (problems.is_empty(), &setting, trial) {
                (false, ..) => format!("no: {}", problems.join("; ")),
                (true, Some(_), None) => "not tested without a login".to_owned(),
                (true, ..) => "can be made and used".to_owned(),
            };
            self.line(key_type.as_str(), what + &setting.unwrap_or_default());
        }
    }

    fn keys(&mut self, survey: &Survey) {
        self.line("keys", format!("{} of Chancery's", survey.keys.len()));
        for seen in &survey.keys {
            match &seen.key_type {
                Ok(key_type) => self.line("", format!("{key_type} {}", seen.listing.key)),
                Err(error) => self.fault("", error),
            }
        }
        let name = "signature";
        match &survey.signature {
            None if survey.keys.is_empty() => {
                self.line(name, "none made: no key of Chancery's is there yet")
            }
            None => self.line(name, "none made: no key above can be used"),
            Some(Ok(took)) => self.line(
                name,
                format!("made and verified in {:.1} ms", millis(*took)),
            ),
            Some(Err(error)) => self.fault(name, error),
        }
    }

    /// Details for a bug report, whose reader has no access to this token.
    fn details(
        &mut self,
        config: &Pkcs11Config,
        survey: &Survey,
        tested: &[(KeyType, Trial)],
        commit: Option<&str>,
    ) {
        for (key_type, trial) in tested.iter().filter(|(_, trial)| !trial.passed.is_empty()) {
            self.line(
                "test key",
                format!("{key_type} {}", trial.passed.join(", ")),
            );
        }
        self.line("device", &survey.device);
        for (n, mechanism) in survey.mechanisms.iter().enumerate() {
            self.line(if n == 0 { "mechanisms" } else { "" }, mechanism);
        }
        // Parameters may contain a password.
        let parameters = if config.init_parameters.is_some() {
            "set"
        } else {
            "not set"
        };
        let (login, ignore_cka_local) = (config.login, config.ignore_cka_local);
        self.line("settings", format!("init_parameters {parameters}, login = {login}, ignore_cka_local = {ignore_cka_local}"));
        let (version, arch) = (env!("CARGO_PKG_VERSION"), std::env::consts::ARCH);
        let commit = commit.unwrap_or("unknown");
        self.line("chancery", format!("{version}, commit {commit}, {arch}"));
    }
}
