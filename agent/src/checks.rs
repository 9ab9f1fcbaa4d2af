//! Checks whether the agent can start on this host. `run` and `validate` make the same checks,
//! before a join token is used.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use chancery_base::environment;
use chancery_base::secrets::service_account_token;
use chancery_client::attest::x509pop::Holder;
use chancery_client::proxy::Proxy;
use chancery_client::state::{Kept, Store};
use chancery_conditions::catalogue::agent::WORKLOAD_ATTESTOR_FAILING;
use chancery_kubernetes::ApiServer;
use chancery_plugin::Kind;
use rustix::fs::{Access, access};

use crate::attest;
use crate::clones;
use crate::config::{BuiltIn, Config, ConfigError};
use crate::folders;
use crate::svid_store::VaultStore;
use crate::workload::attest::Caller;
use crate::workload::check_path;

/// The node attestors whose names begin the paths of their agents.
const ATTESTORS: [&str; 9] = [
    "join_token",
    "x509pop",
    "k8s_psat",
    "aws_iid",
    "gcp_iit",
    "azure_imds",
    "tpm_devid",
    "sshpop",
    "http_challenge",
];

/// When a configuration is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Occasion {
    Validate,
    /// The agent starts. Credentials that it does not need now are not checked.
    Start {
        has_token: bool,
    },
}

/// Checks the host. `path` is the configuration file. Creates nothing.
///
/// # Errors
/// All problems, each with its configuration key.
pub(crate) fn check(path: &Path, config: &Config, occasion: Occasion) -> Result<(), ConfigError> {
    let mut problems = problems(config, occasion);
    problems.extend(check_callers(config).err());
    // A starting agent must keep serving; it reports this as a condition.
    if occasion == Occasion::Validate {
        problems.extend(unused_attestor(path, config));
        problems.extend(crate::cache_exposure::problem(config));
    }
    let path = path.to_owned();
    match problems.is_empty() {
        true => Ok(()),
        false => Err(ConfigError::Problems { path, problems }),
    }
}

/// Says why the configured node attestor has no effect, and how to apply it. An agent that cannot attest
/// again keeps its stored identity. `path` is the configuration file.
pub(crate) fn unused_attestor(path: &Path, config: &Config) -> Option<String> {
    let configured = attestor_name(config)?;
    let Ok(Kept::Agent(state)) = stored(config) else {
        return None;
    };
    let id = &state.svid.id;
    let used = id.split_once("/spire/agent/")?.1.split('/').next()?;
    let is_kept = !state.reattestable
        && !state.svid.has_expired(environment::now())
        && clones::id_if_clone(&config.data_dir).is_none();
    // A template or a plugin may give an agent any path.
    (is_kept && used != configured && ATTESTORS.contains(&used)).then(|| {
        format!(
            "node_attestor.{configured} has no effect, because this host has attested by {used} and keeps that \
             identity; remove the attestor, or {} to attest as a new host",
            how_to_start_anew(path, config)
        )
    })
}

fn attestor_name(config: &Config) -> Option<&str> {
    let plugin = config
        .plugins
        .iter()
        .find(|plugin| plugin.kind == Kind::NodeAttestor);
    plugin
        .map(|plugin| plugin.name.as_str())
        .or(config.x509pop.as_ref().map(|_| "x509pop"))
        .or(config.k8s_psat.as_ref().map(|_| "k8s_psat"))
        .or(config.built_in_attestor.as_ref().map(BuiltIn::name))
}

/// `set-aside` finds only a configuration that has the name which `join` gives it.
fn how_to_start_anew(path: &Path, config: &Config) -> String {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let flag = match path.parent().filter(|_| path.ends_with("agent.toml")) {
        Some(dir) if dir == Path::new("/etc/chancery") => String::new(),
        Some(dir) => format!(
            " -dir '{}'",
            dir.display().to_string().replace('\'', r"'\''")
        ),
        None => {
            let data_dir = config.data_dir.display();
            return format!(
                "stop the agent, move {data_dir} away, and start it without a join token"
            );
        }
    };
    format!("run `chancery-agent set-aside{flag} -yes` and set the host up again")
}

/// Whether no workload attestor works without `/proc`.
pub(crate) fn attests_only_by_proc(config: &Config) -> bool {
    let mut plugins = config.plugins.iter();
    config.systemd.is_none() && !plugins.any(|plugin| plugin.kind == Kind::WorkloadAttestor)
}

/// Fails if the agent could identify no caller, and has no other way to deliver SVIDs.
pub(crate) fn check_callers(config: &Config) -> Result<(), String> {
    let Err(error) = Caller::identify_self() else {
        return Ok(());
    };
    let cause = format!(
        "the agent cannot identify workloads, because it cannot identify its own process: {error}; \
         mount /proc for the agent's PID namespace, and check its seccomp, SELinux or AppArmor policy"
    );
    let mut plugins = config.plugins.iter();
    let may_serve_without_proc = config.stores.file.is_some()
        || config.stores.k8s_secret.is_some()
        || config.stores.vault_kv.is_some()
        || config.broker.is_some()
        || !attests_only_by_proc(config)
        || plugins.any(|plugin| plugin.kind == Kind::SvidStore);
    if !may_serve_without_proc {
        return Err(cause);
    }
    tracing::warn!("{cause}");
    WORKLOAD_ATTESTOR_FAILING.raise("", cause);
    Ok(())
}

fn problems(config: &Config, occasion: Occasion) -> Vec<String> {
    let stored = stored(config);
    let bundle = match &stored {
        // Later the agent trusts the roots that it has stored.
        Ok(Kept::Nothing) => attest::check_bundle(config).map_err(|error| error.to_string()),
        _ => Ok(()),
    };
    let now = environment::now();
    let is_attested = matches!(&stored, Ok(Kept::Agent(state)) if !state.svid.has_expired(now));
    let needs_credential = match occasion {
        Occasion::Validate => true,
        Occasion::Start { has_token } => !has_token && !is_attested,
    };
    let broker_socket = config
        .broker
        .as_ref()
        .and_then(|b| b.socket_path.as_deref());
    let admin_socket = config.admin_socket_path.as_deref();
    let rule = config.socket_folders;
    let public = |dir: &Path| rule.make(dir, folders::make_public);
    let for_group = |dir: &Path| rule.make(dir, folders::make_for_administrators);
    let checks = [
        check_socket("socket_path", Some(&config.socket_path), public),
        check_socket("admin_socket_path", admin_socket, for_group),
        check_socket("broker.socket_path", broker_socket, for_group),
        stored.map(drop),
        bundle,
        check_token(config),
        match needs_credential {
            true => check_certificate(config)
                .and_then(|()| check_service_account(config))
                .and_then(|()| attest::check_built_in(config)),
            false => Ok(()),
        },
        check_pod_source(config),
        check_stores(config),
        check_log_file(config),
        match &config.telemetry.tls {
            Some(tls) => tls.check_files().map_err(|e| format!("metrics.tls: {e}")),
            None => Ok(()),
        },
        Proxy::of_process().map(drop).map_err(|e| e.to_string()),
    ];
    let plugins = config.plugins.iter().map(|plugin| plugin.check_files());
    let plugins = plugins.map(|checked| checked.map_err(|why| format!("plugins: {why}")));
    let checks = checks.into_iter().chain(plugins);
    checks.filter_map(Result::err).collect()
}

fn check_socket(
    key: &str,
    path: Option<&Path>,
    make: impl Fn(&Path) -> io::Result<()>,
) -> Result<(), String> {
    let Some(path) = path else { return Ok(()) };
    let folder = path.parent().unwrap_or(path);
    let checked = check_path(path).and_then(|()| check_folder(folder, make));
    checked.map_err(|error| format!("{key}: {error}"))
}

fn check_stores(config: &Config) -> Result<(), String> {
    let stores = &config.stores;
    if let Some(store) = &stores.file {
        let checked = check_folder(&store.directory, folders::make_public);
        checked.map_err(|error| format!("svid_store.file.directory: {error}"))?;
    }
    if let Some(store) = &stores.k8s_secret {
        let checked = ApiServer::check(store.kubeconfig.as_deref());
        checked.map_err(|error| format!("svid_store.k8s_secret: {error}"))?;
    }
    let checked = stores.vault_kv.as_ref().map_or(Ok(()), VaultStore::check);
    checked.map_err(|error| format!("svid_store.vault_kv: {error:#}"))
}

/// The state of an earlier run.
fn stored(config: &Config) -> Result<Kept, String> {
    let dir = &config.data_dir;
    let checked = check_folder(dir, folders::make_private);
    checked.map_err(|error| format!("data_dir: {error}"))?;
    if !dir.exists() {
        return Ok(Kept::Nothing);
    }
    let stored = Store::open(dir, config.keys).and_then(|store| match store.load()? {
        Kept::Nothing => store.load_refused(),
        kept => Ok(kept),
    });
    stored.map_err(|error| format!("data_dir: {error}"))
}

/// Checks a folder as `make` does. If it is missing, a temporary folder shows whether it can be
/// created.
fn check_folder(dir: &Path, make: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    if dir.exists() {
        return make(dir);
    }
    let mut above = dir.ancestors();
    let above = above.find(|dir| dir.exists()).unwrap_or(Path::new("/"));
    let private = Permissions::from_mode(0o700);
    let mut folder = tempfile::Builder::new();
    make(folder.permissions(private).tempdir_in(above)?.path())
}

/// A missing file is no problem: the token may have been removed after its use. A pipe can be read
/// only once.
fn check_token(config: &Config) -> Result<(), String> {
    match config.join_token_file.as_deref() {
        Some(file) if file.is_file() => {
            let token = attest::read_token(file).map(drop);
            token.map_err(|error| format!("join_token_file: {error}"))
        }
        _ => Ok(()),
    }
}

fn check_certificate(config: &Config) -> Result<(), String> {
    let Some(files) = &config.x509pop else {
        return Ok(());
    };
    let holder = Holder::load(files);
    let checked = holder.and_then(|holder| holder.check_validity(environment::now()));
    checked.map_err(|error| format!("node_attestor.x509pop: {error}"))
}

fn check_service_account(config: &Config) -> Result<(), String> {
    let token = config
        .k8s_psat
        .as_ref()
        .map(|psat| service_account_token(&psat.token_path));
    let checked = token.transpose().map(drop);
    checked.map_err(|error| attest::AttestError::K8sPsat(error).to_string())
}

fn check_pod_source(config: &Config) -> Result<(), String> {
    let checked = config.k8s.as_ref().map_or(Ok(()), |k8s| k8s.check());
    checked.map_err(|error| format!("workload_attestor.k8s: {error}"))
}

fn check_log_file(config: &Config) -> Result<(), String> {
    let Some(path) = &config.log_file else {
        return Ok(());
    };
    let checked = match path.exists() {
        true => File::options().append(true).open(path).map(drop),
        false => {
            let folder = path.parent().unwrap_or(path);
            access(folder, Access::WRITE_OK | Access::EXEC_OK).map_err(io::Error::from)
        }
    };
    checked.map_err(|error| format!("log_file: cannot open {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

    use super::*;
    use crate::config::Overrides;

    /// A self-signed certificate in PEM with its key, valid until the start of a year.
    fn certificate(until: i32) -> (String, String) {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let mut params = CertificateParams::new(Vec::new()).expect("parameters");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_before = rcgen::date_time_ymd(2020, 1, 1);
        params.not_after = rcgen::date_time_ymd(until, 1, 1);
        let made = params.self_signed(&key).expect("a certificate");
        (made.pem(), key.serialize_pem())
    }

    #[test]
    fn problems_of_a_host_are_all_reported_and_nothing_is_created() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = |name: &str| dir.path().join(name);
        let write = |name: &str, text: &str, mode| {
            std::fs::write(path(name), text).expect("writes");
            let mode = Permissions::from_mode(mode);
            std::fs::set_permissions(path(name), mode).expect("changes");
        };
        let text = format!(
            "trust_domain = 'example.org'\nservers = 'a:1'\ntrust_bundle_path = '{0}/bundle'\n\
             data_dir = '{0}/new/data'\nsocket_path = '{0}/new/public/s'\nlog_file = '{0}/log'\n\
             join_token_file = '{0}/token'\n[node_attestor.x509pop]\n\
             private_key_path = '{0}/key'\ncertificate_path = '{0}/certificate'\n",
            dir.path().display()
        );
        let check = |text: &str| {
            let config = Config::parse(Path::new("a.toml"), text, &Overrides::default());
            problems(&config.expect("is good"), Occasion::Validate)
        };
        let (good, key) = certificate(2100);
        write("bundle", &good, 0o644);
        write("certificate", &good, 0o644);
        write("key", &key, 0o600);
        assert_eq!(check(&text), [""; 0]);
        assert!(!path("new").exists() && !path("log").exists());

        let (expired, key) = certificate(2021);
        write("bundle", &expired, 0o644);
        write("certificate", &expired, 0o644);
        write("key", &key, 0o600);
        write("token", "a token", 0o644);
        std::fs::create_dir(path("log")).expect("makes");
        let long = text.replace("public/s", &"s".repeat(100));
        let found = check(&long);
        let wanted = [
            ("socket_path: ", "too long"),
            ("trust_bundle_path: ", "has expired"),
            ("join_token_file: ", "permissions 0644"),
            ("node_attestor.x509pop: ", "has expired"),
            ("log_file: ", "directory"),
        ];
        assert_eq!(found.len(), wanted.len(), "{found:?}");
        for (problem, (key, why)) in found.iter().zip(wanted) {
            assert!(
                problem.starts_with(key) && problem.contains(why),
                "{problem}"
            );
        }
        std::fs::remove_file(path("bundle")).expect("removes");
        assert!(
            check(&text)[0].contains("No such file"),
            "{:?}",
            check(&text)
        );
        std::fs::create_dir(path("new")).expect("makes");
        write("new/data", "", 0o600);
        assert!(
            check(&text)[0].starts_with("data_dir: "),
            "{:?}",
            check(&text)
        );
    }
}
