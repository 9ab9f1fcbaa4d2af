//! `init -restore`. It checks all that it can before it writes, and a repeat continues after an interruption.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use chancery_admin_client::{Host, text};
use chancery_api::chancery::invite::v1::RedeemResponse;
use chancery_backup::Folder;
use chancery_base::own_files::hand_over;
use chancery_commands::Init;
use chancery_issuance::upstream::parent::Enrolment;
use chancery_raft_store::model::Authority;
use chancery_server_config::{Config, Keys};
use chancery_setup::{Machine, Program};

use super::draft::{Draft, read_table};
use super::relocate::{self, Restored};
use super::{checks, existing, hsm_check, membership, start};
use crate::app;
use crate::backup::key_files::OpenKeys;
use crate::backup::roots::Continuation;
use crate::backup::{Backup, Input, NextKey, Options, Purpose, Repeat, ReplayReport};
use crate::local_verbs::backup::recovery_key;
use crate::local_verbs::operator;
use crate::local_verbs::server::errors;

const ORIGIN: &str = "the restored configuration (change keys with -extraConfig)";
const AFTER_DRILL: &str = "\nThis is a drill. No host trusts this server, and it has no parent and no backups. Look at the state, for example with\n\
    `chancery entry list`, and then stop the server, and remove it with `chancery set-aside -yes`, and the same -dir if you gave one.";
const NEXT: &str = "\nNext, repeat the locks and deletions from the time without a log. Then let expired hosts return, and invite two more servers:\n  \
    chancery agent allow-returns\n  chancery invite server -count 2";

pub(super) fn run(verb: &Init, file: &Path, host: &mut Host<'_>) -> anyhow::Result<()> {
    let by = operator(host);
    let now = host.now_unix_s;
    let machine = &mut Machine::new(Program::Server, &verb.node.setup, host.stdout)?;
    let read_key = || recovery_key::read(verb.node.recovery_key_file.as_ref());
    let wanted = recovery_key::wanted(&verb.checks, now)?;
    let backup = Backup::open(Input::named(file, &mut *host.stdin), &wanted, read_key)?;
    // A drill and a backup of the state get the settings of a new cluster.
    let has_own_settings = backup.is_full() && !verb.drill;
    let trust_domain = &backup.survey.cluster.trust_domain;
    ensure!(
        verb.trust_domain
            .as_ref()
            .is_none_or(|given| given == trust_domain),
        "the backup is for the trust domain {trust_domain}; correct -trustDomain, or use another file"
    );
    let saved_at = backup.saved_at();
    machine.say(&format!(
        "The backup of {trust_domain} is from {} ({})",
        text::date(saved_at),
        text::relative(saved_at, now)
    ))?;

    backup
        .warnings
        .iter()
        .try_for_each(|warning| machine.say(&format!("Warning: {warning}")))?;
    let purpose = if verb.drill {
        Purpose::Drill
    } else {
        Purpose::Replace
    };
    let options = Options {
        purpose,
        ..Options::of_flags(&verb.checks, now)
    };
    let is_restored_in = |machine: &Machine<'_>, config: &Config| match backup
        .repeat_in(&config.data_dir, &options)
    {
        Repeat::No => Ok(false),
        Repeat::Same => Ok(true),
        Repeat::Different(how) => Err(machine.conflict(&how)),
    };
    let path = machine.config_file();
    if path.exists() {
        let config = match Config::load(&path) {
            Ok(config) if is_restored_in(machine, &config)? => config,
            _ => {
                return Err(machine.conflict(&format!(
                    "{} exists, and this server was not restored from this backup",
                    path.display()
                )));
            }
        };
        existing::flags(machine, &verb.node, &read_table(&path)?, &config, false)?;
        if has_own_settings && backup.key_files().next().is_some() {
            existing::key_files(machine, &config)?;
        }
        machine.say("This server is restored from it already.")?;
        return finish(machine, verb, &config, &backup);
    }

    let (mut files, mut keys) = (BTreeMap::new(), OpenKeys::default());
    let _unpacked;
    let draft = if has_own_settings {
        let mut settings = relocate::settings(machine, &verb.node, &backup.settings)?;
        let mut stand_in = settings.clone();
        _unpacked = backup.unpack(&mut stand_in)?;
        (files, keys) = (
            relocate::files(machine, &backup, &mut settings),
            backup.open_keys()?,
        );
        Draft::restored(
            machine,
            &verb.node,
            settings,
            Config::parse(&stand_in.to_string(), ORIGIN)?,
        )?
    } else {
        Draft::new(
            machine,
            &verb.node,
            &RedeemResponse {
                trust_domain: trust_domain.clone(),
                ..Default::default()
            },
        )?
    };
    let is_restored = is_restored_in(machine, &draft.config)?;
    if let Some(member) = membership(&draft.config)?.filter(|_| !is_restored) {
        return Err(machine.conflict(&format!(
            "this server is node {} of cluster {}",
            member.node_id, member.cluster_id
        )));
    }
    check_room(machine, &files)?;
    checks::clock(machine, now)?;
    checks::show_address(machine, &draft.config)?;
    checks::ports(&draft.config)?;
    let config = &draft.config;
    let in_token = matches!(config.keys, Keys::Pkcs11(_))
        .then(|| hsm_check::run(machine, &draft))
        .transpose()?;
    if in_token.is_some() {
        machine.say("The HSM works")?;
    }
    // The report lists the token's keys, each label followed by something else than a digit.
    let in_token = |authority: &Authority| {
        let mut after = in_token
            .iter()
            .flat_map(|report| report.split(&authority.key_label).skip(1));
        Ok(after.any(|rest| !rest.starts_with(|next: char| next.is_ascii_digit())))
    };
    let restore = backup.check(config, &options, &[&keys], &in_token)?;
    match &restore.checked.continuation {
        Some(Continuation::Untried(why)) => ensure!(
            options.accept_new_roots,
            "{why}. Pass -acceptNewRoots: the roots stay if the plugin has their shared keys"
        ),
        Some(found) => machine.say(&format!(
            "Hosts will trust this server, unless its root was revoked after the backup: {found}"
        ))?,
        None if verb.drill => {}
        None => machine.say(
            "Warning: the cluster gets new roots. Every host and department must join again.",
        )?,
    }
    let mut key = None;
    if !verb.drill {
        note_older_root(machine, &backup, now)?;
        let next = NextKey {
            config,
            backup: Some(&backup),
            checked: &restore.checked,
        };
        key =
            recovery_key::after_restore(&next, &verb.checks, !machine.is_dry_run(), &mut |text| {
                Ok(machine.say(text.trim_end())?)
            })?;
    }
    write_files(machine, &files, &draft)?;
    if is_restored {
        machine.say("This server is restored from it already.")?;
    } else if machine.is_dry_run() {
        machine.say(restore.rehearse(config)?.to_string().trim_end())?;
    } else {
        let mut config = Config::parse(&draft.table.to_string(), ORIGIN)?;
        config.cluster.join_token_file = None;
        // Otherwise the passphrase does not exist yet.
        if has_own_settings {
            app::check_start(&config).map_err(|problems| errors(Path::new(ORIGIN), problems))?;
        }
        let lock = Arc::new(app::lock_data_dir(&config.data_dir)?);
        // The restore passes it to the new cluster.
        key.map(|key| Folder::of(&config.data_dir).set_key(&key))
            .transpose()?;
        let begun = restore.run(&config, lock, by)?.begun;
        recovery_key::note_files(&config, verb.node.recovery_key_file.as_ref(), &verb.checks)?;
        machine.say(&format!(
            "Restored cluster {} as cluster {}",
            begun.past.cluster_id, begun.cluster_id
        ))?;
    }
    draft.write(machine)?;
    finish(machine, verb, config, &backup)
}

/// No file is overwritten, and keys of another passphrase would keep the server from starting.
fn check_room(
    machine: &Machine<'_>,
    files: &BTreeMap<PathBuf, Restored<'_>>,
) -> anyhow::Result<()> {
    let other_key = machine
        .keys_dir()
        .read_dir()
        .into_iter()
        .flatten()
        .flatten()
        .map(|item| item.path())
        .find(|path| path.extension().is_some_and(|end| end == "key") && !files.contains_key(path));
    if let Some(path) = other_key {
        return Err(machine.conflict(&format!(
            "{} is a CA key that the backup does not have",
            path.display()
        )));
    }
    for (path, Restored::Public(bytes) | Restored::ForService(bytes) | Restored::Secret(bytes)) in
        files
    {
        let path = machine.stored(path);
        ensure!(
            path.symlink_metadata().is_err()
                || std::fs::read(&path).is_ok_and(|found| found == *bytes),
            "{} differs from the file in the backup; move it away, and try again",
            path.display()
        );
    }
    Ok(())
}

/// A host learns the root of a new server only while it is connected.
fn note_older_root(machine: &mut Machine<'_>, backup: &Backup, now: i64) -> anyhow::Result<()> {
    let writer = backup
        .survey
        .header
        .origin
        .as_ref()
        .map_or(0, |origin| origin.node_id);
    // By the age of the root: after a restore, a new node has the root of an old one.
    let oldest = backup
        .facts
        .signing_authorities(now)
        .filter(|authority| authority.is_in_bundle())
        .min_by_key(|authority| authority.sequence)
        .map(|authority| authority.node_id);
    if let Some(oldest) = oldest.filter(|node| *node != 0 && *node < writer) {
        machine.say(&format!(
            "A host that has been off since before node {writer} joined lacks this root, and must join again. A backup of node {oldest} avoids that."
        ))?;
    }
    Ok(())
}

fn write_files(
    machine: &mut Machine<'_>,
    files: &BTreeMap<PathBuf, Restored<'_>>,
    draft: &Draft,
) -> anyhow::Result<()> {
    let keys_dir = machine.keys_dir();
    let has_keys = draft.config.keys.files().is_some() && !machine.is_dry_run();
    if has_keys {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&keys_dir)?;
        // The server refuses the temporary file of an interrupted attempt.
        for item in keys_dir.read_dir()? {
            let item = item?;
            if item.file_name().as_encoded_bytes().starts_with(b".new-") {
                std::fs::remove_file(item.path())?;
            }
        }
    }
    for (path, file) in files {
        match file {
            Restored::Public(bytes) => machine.create(path, bytes),
            Restored::ForService(bytes) => machine.create_for_service(path, bytes),
            Restored::Secret(bytes) => machine.create_secret(path, bytes),
        }?;
    }
    if let Some(pin) = draft.pin.as_ref().filter(|_| !machine.is_dry_run()) {
        machine.create_secret(&machine.secret("pin"), pin)?;
    }
    if has_keys {
        hand_over(&keys_dir, |_| true)?;
    }
    Ok(())
}

fn finish(
    machine: &mut Machine<'_>,
    verb: &Init,
    config: &Config,
    backup: &Backup,
) -> anyhow::Result<()> {
    if let Some(report) = ReplayReport::load(&config.data_dir) {
        machine.say(report.to_string().trim_end())?;
    }
    if verb.drill {
        return start(machine, config, AFTER_DRILL);
    }
    let known = Vec::from_iter(
        backup
            .facts
            .members
            .iter()
            .map(|member| member.api_address.as_str()),
    );
    if !known.contains(&config.api.advertise.as_str()) {
        machine.say(&format!(
            "Warning: hosts and departments know only {}.\nThey continue when one of these addresses leads to this server; see docs/runbooks/back-up-and-restore.md.",
            known.join(", ")
        ))?;
    }
    if let Some(path) = config.enrolment_file() {
        let name = Enrolment::read(&path)
            .map_err(anyhow::Error::msg)?
            .department;
        // It cannot become ready before that.
        machine.wait = Duration::ZERO;
        let next = format!(
            "\nThis server signs only after the parent has admitted it. The parent's administrator must run:\n  \
             chancery invite department {name}\nGive that invitation to this command, on this server:\n  chancery join\n{NEXT}"
        );
        return start(machine, config, &next);
    }
    start(machine, config, NEXT)
}
