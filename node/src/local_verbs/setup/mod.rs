//! `init` and `join`. Each checks all that it can before it writes a file or uses the invitation.

mod checks;
mod draft;
mod existing;
mod first_key;
mod hsm_check;
mod relocate;
mod restore;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use chancery_admin_client::host::Host;
use chancery_api::chancery::invite::v1::RedeemResponse;
use chancery_backup::Folder;
use chancery_commands::{Init, Join, NodeFlags};
use chancery_conditions::catalogue::authorities::CERTIFICATE_OVERDUE;
use chancery_issuance::upstream::Settings as Upstream;
use chancery_issuance::upstream::parent::Enrolment;
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_server_config::{Config, Keys};
use chancery_setup::{InvitationLine, JoinRecord, Joiner, Machine, Program, read_invitation};

use self::draft::Draft;
pub(super) use self::relocate::use_token;
use super::server::errors;
use crate::app;
use crate::backup::ReplayReport;

/// A member must be able to start while the others are down.
const MEMBERSHIP_CHECK_LIMIT: Duration = Duration::from_secs(5);
const ROOTS_IN_FILES: &str = "\nThe CA keys are in encrypted files, and their passphrase is on this machine. Its root user, or a copy \
    of its disk,\nis enough to sign any identity until you revoke the keys. An HSM prevents such copies: see docs/guides/keys.md.";
const NEW_DEPARTMENT: &str = "This invitation starts a new, empty cluster. If the department has one already, use `chancery invite server` there;\n\
    if it has lost all its servers, use `chancery init -restore`.";
const NEXT_AFTER_FIRST: &str =
    "\nNext, invite two more servers:\n  chancery invite server -count 2";
const NEXT: &str =
    "\nNext, check the cluster and invite a host:\n  chancery status\n  chancery invite host NAME";
const NEXT_OFFLINE: &str = "\nNext, get a certificate from your offline CA. The cluster cannot sign without one:\n  \
    chancery localauthority x509 request > next.csr\n  chancery localauthority x509 certify -chain FILE";

pub(super) fn init(verb: &Init, host: &mut Host<'_>) -> anyhow::Result<()> {
    if let Some(file) = &verb.restore {
        return restore::run(verb, file, host);
    }
    let machine = &mut Machine::new(Program::Server, &verb.node.setup, host.stdout)?;
    let offer = RedeemResponse {
        trust_domain: verb.trust_domain.clone().unwrap_or_default(),
        ..Default::default()
    };
    let draft = Draft::new(machine, &verb.node, &offer)?;
    let member = membership(&draft.config)?;
    if let Some(member) = &member {
        existing::founder(machine, member, &draft.config)?;
        machine.say(&format!(
            "This server has the cluster {} already.",
            member.cluster_id
        ))?;
    } else {
        checks::is_unused(machine, &draft.config)?;
        anyhow::ensure!(
            !has_offline_ca(&draft.config) || draft.config.keys.can_share(),
            "an offline CA certifies one key for all servers, so that key must be in an HSM; add -hsm (docs/guides/company-pki.md)"
        );
        checks::clock(machine, host.now_unix_s)?;
        checks::all(machine, &draft, &offer)?;
        first_key::destination(machine, &verb.node)?;
    }
    draft.write(machine)?;
    if member.is_none() {
        found(machine)?;
    }
    first_key::create(machine, &verb.node, &draft.config)?;
    let next = match member.is_none() && has_offline_ca(&draft.config) {
        true => NEXT_OFFLINE,
        false => NEXT_AFTER_FIRST,
    };
    start(machine, &draft.config, next)
}

pub(super) fn join(verb: &Join, host: &mut Host<'_>) -> anyhow::Result<()> {
    let machine = &mut Machine::new(Program::Server, &verb.node.setup, host.stdout)?;
    let line = read_invitation(verb.invitation_file.as_deref(), host.stdin)?
        .require(&["server", "department"])?;
    let path = machine.config_file();
    let mut joiner = Joiner::new(line.clone(), machine);
    // A repeat does not need the cluster, because its invitation may have expired. The draft reports an invalid file.
    if let Ok(config) = Config::load(&path)
        && let Some(member) = membership(&config)?
    {
        let restored = ReplayReport::load(&config.data_dir).map(|report| report.past_cluster_ids);
        joiner.cluster_ids = restored.unwrap_or_default();
        joiner.cluster_ids.push(member.cluster_id.clone());
        if line.kind == "server" || has_enrolment_of(&joiner, &config) {
            if line.kind == "server" {
                existing::cluster(machine, &member, &line)?;
                let check =
                    async { tokio::time::timeout(MEMBERSHIP_CHECK_LIMIT, joiner.check()).await };
                if let Ok(Ok(offer)) = super::hsm::runtime()?.block_on(check) {
                    existing::still_member(machine, &member, &offer)?;
                }
            }
            existing::flags(
                machine,
                &verb.node,
                &draft::read_table(&path)?,
                &config,
                line.kind != "server",
            )?;
            existing::data(machine, &member, &config)?;
            existing::pin(machine, &verb.node, &config)?;
            if line.kind != "server" {
                first_key::create(machine, &verb.node, &config)?;
            }
            return start_member(machine, &config, &member);
        }
    }
    super::hsm::runtime()?.block_on(redeem(machine, &verb.node, &line, &joiner))
}

fn has_enrolment_of(joiner: &Joiner, config: &Config) -> bool {
    config
        .enrolment_file()
        .and_then(|path| hex::decode(Enrolment::read(&path).ok()?.token).ok())
        .is_some_and(|token| joiner.has_received(&token))
}

fn start_member(
    machine: &mut Machine<'_>,
    config: &Config,
    member: &IdentityRecord,
) -> anyhow::Result<()> {
    machine.say(&format!(
        "This server is node {} of the cluster already.",
        member.node_id
    ))?;
    start(machine, config, NEXT)
}

async fn redeem(
    machine: &mut Machine<'_>,
    flags: &NodeFlags,
    line: &InvitationLine,
    joiner: &Joiner,
) -> anyhow::Result<()> {
    let is_first = line.kind == "department";
    let offer = joiner.check().await?;
    let draft = Draft::new(machine, flags, &offer)?;
    let config = &draft.config;
    let member = membership(config)?;
    let is_member = member.is_some();
    match &member {
        Some(member) if is_first => {
            existing::department(machine, member, &draft, &offer)?;
            existing::data(machine, member, config)?;
        }
        // Only the configuration is missing, as after a purge.
        Some(member) => {
            existing::cluster(machine, member, line)?;
            existing::still_member(machine, member, &offer)?;
            existing::data(machine, member, config)?;
            checks::fits_cluster(machine, flags, &draft, &offer)?;
            checks::all(machine, &draft, &offer)?;
            draft.write(machine)?;
            return start_member(machine, config, member);
        }
        None if is_first => {
            machine.say(NEW_DEPARTMENT)?;
            checks::is_unused(machine, config)?;
            checks::all(machine, &draft, &offer)?;
            first_key::destination(machine, flags)?;
        }
        None => {
            checks::fits_cluster(machine, flags, &draft, &offer)?;
            checks::all(machine, &draft, &offer)?;
            joiner
                .check_callable(config.peer.address, config.peer.advertise.as_str())
                .await?;
        }
    }
    let lacks = |key, name| {
        format!(
            "{} needs {key} = {:?}; add it, and try again",
            machine.config_file().display(),
            machine.secret(name)
        )
    };
    let token_file = (!is_first)
        .then(|| {
            config
                .cluster
                .join_token_file
                .clone()
                .with_context(|| lacks("cluster.join_token_file", "join-token"))
        })
        .transpose()?;
    let enrolment_file = (!offer.enrolment.is_empty())
        .then(|| {
            draft
                .enrolment_file
                .clone()
                .with_context(|| lacks("upstream.enrolment_file", "enrolment"))
        })
        .transpose()?;

    let granted = joiner.redeem(machine).await?;
    for (path, secret) in [
        (token_file, &granted.token),
        (enrolment_file, &granted.enrolment),
    ] {
        if let Some(path) = path {
            machine.make_room(&path, secret.as_bytes())?;
            machine.create_secret(&path, secret.as_bytes())?;
        }
    }
    if is_first {
        JoinRecord::save(machine, &granted)?;
    }
    draft.write(machine)?;
    if is_first && !is_member {
        found(machine)?;
    }
    if is_first {
        first_key::create(machine, flags, config)?;
    }
    if granted.root_wait_seconds > 0 && !machine.wait.is_zero() {
        machine.say(&format!(
            "This server signs after {} s, when federation partners have its root.",
            granted.root_wait_seconds
        ))?;
        machine.wait += Duration::from_secs(granted.root_wait_seconds.into());
    }
    if !is_first && !is_member && !granted.shares_authorities && config.keys.files().is_some() {
        machine.say("Copy a new backup off the servers in a few minutes. Earlier ones lack this server's root.")?;
    }
    start(
        machine,
        config,
        if is_first && !is_member {
            NEXT_AFTER_FIRST
        } else {
            NEXT
        },
    )
}

fn membership(config: &Config) -> anyhow::Result<Option<IdentityRecord>> {
    Ok(IdentityRecord::load(&config.data_dir)?.filter(|record| record.node_id != 0))
}

fn found(machine: &mut Machine<'_>) -> anyhow::Result<()> {
    if machine.is_dry_run() {
        return Ok(());
    }
    let path = machine.config_file();
    let mut config = Config::load(&path)?;
    // The key is there for a later `join`, as after a restore.
    config.cluster.join_token_file = None;
    app::check_start(&config).map_err(|problems| errors(&path, problems))?;
    Folder::of(&config.data_dir).note_first_key_due()?;
    Ok(machine.say(&format!("Created cluster {}", app::init_cluster(&config)?))?)
}

fn start(machine: &mut Machine<'_>, config: &Config, next: &str) -> anyhow::Result<()> {
    // With the package, the start of the service shows such problems.
    if !machine.is_packaged() && !machine.is_dry_run() {
        let path = machine.config_file();
        let mut written = Config::load(&path)?;
        written.cluster.join_token_file = None;
        app::check_start(&written).map_err(|problems| errors(&path, problems))?;
    }
    if !machine.is_dry_run() {
        // An earlier run may have been killed before it did that.
        app::give_to_owner(&config.data_dir);
    }
    let socket = &config.api.admin_socket;
    let needs_certificate = || has_offline_ca(config) && is_certificate_overdue(socket);
    machine.start_until(socket, &["chancery-backup.timer"], needs_certificate)?;
    if matches!(&config.keys, Keys::Disk(disk) if disk.passphrase_file.is_some()) {
        machine.say(ROOTS_IN_FILES)?;
    }
    if machine.is_dry_run() {
        return Ok(());
    }
    if !machine.is_packaged() {
        machine.say(&format!("\nFor daily backups, set backup.store or backup.directory in {}. Commands find this server after:\n  export SPIRE_SERVER_PRIVATE_SOCKET={}", machine.config_file().display(), socket.display()))?;
    }
    Ok(machine.say(match needs_certificate() {
        true => NEXT_OFFLINE,
        false => next,
    })?)
}

fn has_offline_ca(config: &Config) -> bool {
    matches!(config.upstream, Some(Upstream::Manual(_)))
}

/// Whether a running server waits for its offline CA. Without a certificate, `healthcheck` never succeeds.
fn is_certificate_overdue(socket: &Path) -> bool {
    std::env::current_exe()
        .and_then(|program| {
            Command::new(program)
                .args(["cluster", "status", "-socketPath"])
                .arg(socket)
                .output()
        })
        .is_ok_and(|status| {
            String::from_utf8_lossy(&status.stdout).contains(CERTIFICATE_OVERDUE.name)
        })
}
