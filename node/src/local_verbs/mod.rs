//! The verbs of the `chancery` command that need the server's own code.
//!
//! `chancery_commands` parses them and calls [`run`]; all other verbs are in that crate. An error
//! is printed with its causes, so functions here add context and do not print.

mod backup;
mod cluster;
mod hsm;
mod kubernetes;
mod migrate;
mod recover;
mod reference;
mod server;
mod set_aside;
mod setup;
#[cfg(test)]
mod tests;

use chancery_admin_client::Host;
use chancery_commands::LocalVerb;

pub(crate) use self::hsm::second_process;

/// Carries out one verb.
///
/// # Errors
/// Why it failed, for the user.
pub fn run(verb: LocalVerb, host: &mut Host<'_>) -> anyhow::Result<()> {
    match verb {
        LocalVerb::ServerRun(flags) => server::run(flags, host),
        LocalVerb::ServerValidate(flags) => server::validate(flags, host),
        LocalVerb::Init(verb) => setup::init(&verb, host),
        LocalVerb::Join(verb) => setup::join(&verb, host),
        LocalVerb::SetAside(verb) => set_aside::run(&verb, host),
        LocalVerb::Dev(flags) => chancery_dev::run(&flags, host),
        LocalVerb::Console(verb) => chancery_console::run(verb, host),
        LocalVerb::ClusterInit(verb) => cluster::init(&verb, host),
        LocalVerb::ClusterRejoin(verb) => cluster::rejoin(&verb, host),
        LocalVerb::ClusterRecover(verb) => recover::run(&verb, host),
        LocalVerb::BackupKeep(received) => backup::keep(received, host),
        LocalVerb::BackupInspect(file) => backup::inspect(&file, host),
        LocalVerb::BackupVerify(file) => backup::verify(&file, host),
        LocalVerb::BackupFull(verb) => backup::full::write(&verb, host),
        LocalVerb::BackupRecoveryKey(verb) => backup::recovery_key::create(&verb, host),
        LocalVerb::BackupRestore(verb) => backup::restore(&verb, host),
        LocalVerb::HsmInit(verb) => hsm::init(&verb, host),
        LocalVerb::HsmCheck(verb) => hsm::check(&verb, host),
        LocalVerb::HsmBench(verb) => hsm::bench(&verb, host),
        LocalVerb::K8sValidate(verb) => kubernetes::validate(&verb, host),
        LocalVerb::K8sCreateSecret(verb) => kubernetes::create_secret(&verb, host),
        LocalVerb::MigrateConfig(verb) => migrate::config(&verb, host),
        LocalVerb::Reference(verb) => reference::print(verb.list, host),
    }
}

/// The user who runs the command, for the record of a restore or recovery in the replicated state.
fn operator(host: &Host<'_>) -> String {
    let uid = rustix::process::getuid().as_raw();
    let machine = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let sudo = (host.variable)("SUDO_USER").filter(|user| !user.is_empty());
    let sudo = sudo.map_or_else(String::new, |user| format!(", sudo by {user}"));
    format!("uid {uid} at {}{sudo}", machine.trim())
}
