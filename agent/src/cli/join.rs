//! `join`: sets this host up with an invitation.

mod attestor;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use chancery_api::chancery::invite::v1::RedeemResponse;
use chancery_base::printable;
use chancery_base::secret_file::SecretFile;
use chancery_client::state::{self, Kept, State};
use chancery_config::read_text;
use chancery_identity::pem;
use chancery_setup::{JoinRecord, Joiner, Machine, Program, SetupFlags, read_invitation};
use clap::Args;
use toml::{Spanned, Value};

use self::attestor::AttestorFlags;
use crate::clones;
use crate::config::{Bootstrap, BundleFormat, Config, Overrides};
use crate::earlier_roots::has_root_of;

const STATE_BYTES_MAX: usize = 16 << 20;
const NEW_INVITATION: &str = "create a new one with `chancery invite host`";
const SERVES_ALREADY: &str = "The agent of this host serves already. The invitation was not used.";

#[derive(Args)]
#[command(
    after_help = "Examples:\n  chancery-agent join\n  chancery-agent join -invitationFile /root/invitation\n  \
    chancery-agent join -attestor aws_iid -server chancery.example.org:8081 -trustDomain example.org -trustBundle bundle.pem\n\n\
    `chancery invite host NAME` prints the invitation. It fails if this host has another name or cluster."
)]
pub(super) struct Join {
    /// File with the invitation; by default a prompt, or standard input
    #[arg(long = "invitationFile", value_name = "FILE")]
    invitation_file: Option<PathBuf>,
    #[command(flatten)]
    by_attestor: AttestorFlags,
    #[command(flatten)]
    setup: SetupFlags,
}

impl Join {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let mut out = std::io::stdout();
        let mut machine = Machine::new(Program::Agent, &self.setup, &mut out)?;
        if let Some(attestor) = &self.by_attestor.attestor {
            return self.by_attestor.run(attestor, &mut machine);
        }
        let line = read_invitation(self.invitation_file.as_deref(), &mut std::io::stdin())?
            .require(&["host"])?;
        let path = machine.config_file();
        let shown = path.display();
        let parse = |text: &str| Config::parse(&path, text, &Overrides::default());
        let existing = path
            .exists()
            .then(|| read_text(&path))
            .transpose()
            .map_err(|why| anyhow::anyhow!("{shown} {why}"))?;
        let old = existing.as_deref().map(parse).transpose()?;
        let is_serving = old
            .as_ref()
            .is_some_and(|old| machine.check_health(&old.socket_path, &["-check"]).is_ok());
        let data_dir = old
            .as_ref()
            .map_or_else(|| machine.data_dir(), |old| old.data_dir.clone());
        // The state of a clone is another host's.
        let clone_id = clones::id_if_clone(&data_dir);
        let state = stored_state(&data_dir).filter(|_| clone_id.is_none());
        let agent_id = state.as_ref().map(|state| state.svid.id.as_str());
        let joiner = Joiner::new(line.clone(), &machine).on_host(agent_id, clone_id.as_deref());
        // A repeat does not need the cluster, because its invitation may have expired.
        if let Some(old) = &old
            && let Some(file) = &old.join_token_file
            && std::fs::read(machine.stored(file)).is_ok_and(|token| joiner.has_received(&token))
            && (is_serving || state.is_some())
        {
            if let Some(state) = state.filter(|_| !is_serving) {
                let wait = std::mem::take(&mut machine.wait);
                let offer = Joiner::new(line, &machine)
                    .on_host(Some(&state.svid.id), None)
                    .check()
                    .await;
                machine.wait = wait;
                ensure!(
                    !offer.is_ok_and(|offer| offer.agent_has_name.is_none()),
                    "this host has used this invitation, and was evicted since; {NEW_INVITATION}"
                );
            }
            return match is_serving {
                true => serves_already(&mut machine),
                false => machine.start(&old.socket_path, &[]),
            };
        }

        let offer = joiner.check().await?;
        let text = existing.unwrap_or_else(|| {
            configuration(&machine, &offer.trust_domain, line.addresses.clone())
        });
        let config = parse(&text)?;
        if config.trust_domain.as_str() != offer.trust_domain {
            return Err(machine.conflict(&format!(
                "{shown} is for the trust domain {}, but the invitation is for {}",
                config.trust_domain.as_str(),
                printable(&offer.trust_domain)
            )));
        }
        // With this key, the agent can repeat an interrupted first attestation.
        let can_repeat = config.data_dir.join("agent.token-key").exists();
        ensure!(
            state.is_some() || offer.agent_has_name.is_none() || can_repeat,
            "this host has used this invitation, and has lost its state since; {NEW_INVITATION}"
        );
        let record = JoinRecord::load(&machine);
        let is_usable = record.is_some() && state.as_ref().is_some_and(|s| can_continue(s, &offer));
        if let Some(difference) =
            state.and_then(|state| difference(&state, record.as_ref(), &offer))
        {
            return Err(machine.conflict(&printable(&difference)));
        }
        let updated = (BTreeSet::from_iter(&config.servers)
            != BTreeSet::from_iter(&line.addresses))
        .then(|| with_servers(&text, line.addresses))
        .transpose()
        .with_context(|| format!("cannot change `servers` in {shown}"))?;
        // A clone needs an agent of its own, also within the same group.
        let is_invited_host = offer.agent_has_name == Some(true)
            && record.is_none_or(|record| record.host_name == Machine::host_name());
        if is_invited_host && (is_serving || is_usable) {
            // It needs no restart, because a running agent follows the cluster's members.
            if let Some(updated) = updated {
                machine.update(&path, updated.as_bytes())?;
            }
            if is_serving {
                return serves_already(&mut machine);
            }
            machine.say("This host has joined already. The invitation was not used.")?;
            return machine.start(&config.socket_path, &[]);
        }
        crate::checks::check_callers(&config).map_err(anyhow::Error::msg)?;
        let token_file = config.join_token_file.with_context(|| {
            format!(
                "{shown} needs join_token_file = {:?}; add it, and try again",
                machine.secret("join-token")
            )
        })?;
        let Bootstrap::File(bundle_file, BundleFormat::Pem) = config.bootstrap else {
            bail!("{shown} needs trust_bundle_path, in the format pem; set it, and try again");
        };

        let granted = joiner.redeem(&mut machine).await?;
        // Before the token, which marks a later run as a repeat.
        if let Some(updated) = updated {
            machine.update(&path, updated.as_bytes())?;
        }
        machine.make_room(&bundle_file, granted.trust_bundle.as_bytes())?;
        machine.create(&bundle_file, granted.trust_bundle.as_bytes())?;
        machine.make_room(&token_file, granted.token.as_bytes())?;
        machine.create_secret(&token_file, granted.token.as_bytes())?;
        JoinRecord::save(&mut machine, &granted)?;
        machine.create(&path, text.as_bytes())?;
        if is_serving && !machine.has_systemd() {
            machine.say(
                "Stop the agent that runs now: it keeps its old identity until it starts again.",
            )?;
        }
        machine.start(&config.socket_path, &[])?;
        if !machine.is_dry_run() {
            let id = printable(&granted.invitation.unwrap_or_default().name).into_owned();
            let name = match granted.host_name.as_str() {
                "" => id.clone(),
                own => format!("{} in the group {id}", printable(own)),
            };
            machine.say(&format!("\nThis host is {name}. Next, register a workload on a server:\n  \
                 chancery entry create -parentID {id} -spiffeID {id}/web -selector unix:user:www-data"))?;
        }
        Ok(())
    }
}

fn serves_already(machine: &mut Machine<'_>) -> anyhow::Result<()> {
    machine.say(SERVES_ALREADY)?;
    machine.start_skipped_svid_units()
}

/// `None` if the host has no identity that the agent would continue with.
fn stored_state(data_dir: &Path) -> Option<State> {
    let path = data_dir.join(state::NAME);
    let bytes = SecretFile::document(&path, STATE_BYTES_MAX)
        .may_be_open(true)
        .read()
        .ok()?;
    match state::parse(&bytes).ok()? {
        Kept::Agent(state) => Some(state),
        Kept::Roots(_) | Kept::Nothing => None,
    }
}

/// Whether the cluster still accepts the stored SVID, and the host has missed no change of the roots.
fn can_continue(state: &State, offer: &RedeemResponse) -> bool {
    let roots = pem::certificates(offer.trust_bundle.as_bytes()).unwrap_or_default();
    let is_current = |expires_at| expires_at <= state.svid.expires_at;
    offer.agent_expires_at.is_some_and(is_current)
        && has_root_of(&state.svid, state.roots.iter())
        && BTreeSet::from_iter(&state.roots) == roots.iter().map(|root| &root.der).collect()
}

/// How this host differs from the one that the invitation names.
fn difference(
    state: &State,
    record: Option<&JoinRecord>,
    offer: &RedeemResponse,
) -> Option<String> {
    let shares_a_root = || {
        pem::certificates(offer.trust_bundle.as_bytes())
            .is_ok_and(|roots| roots.iter().any(|root| state.roots.contains(&root.der)))
    };
    let is_same_cluster = offer.agent_has_name.is_some()
        || record
            .and_then(|record| record.is_of_cluster(offer))
            .unwrap_or_else(shares_a_root);
    if !is_same_cluster {
        return Some(format!(
            "this host belongs to another cluster than the invitation; its servers are [{}]",
            state.members.join(", ")
        ));
    }
    let invited = &offer.invitation.as_ref()?.name;
    let name = match (offer.agent_has_name, record) {
        (Some(true), _) | (None, None) => return None,
        (_, Some(record)) => &record.name,
        (Some(false), None) => &state.svid.id,
    };
    (name != invited).then(|| format!("this host is {name}, but the invitation is for {invited}"))
}

/// Replaces the value of `servers`, and keeps all other text.
fn with_servers(text: &str, servers: Vec<String>) -> anyhow::Result<String> {
    #[derive(serde::Deserialize)]
    struct File {
        servers: Spanned<Value>,
    }
    let mut new = text.to_owned();
    new.replace_range(
        toml::from_str::<File>(text)?.servers.span(),
        &Value::from(servers).to_string(),
    );
    Ok(new)
}

fn configuration(machine: &Machine<'_>, trust_domain: &str, servers: Vec<String>) -> String {
    format!(
        "{}\ntrust_domain = {}\n\n\
         # For the first connection. The agent then follows the cluster's members and roots.\n\
         servers = {}\ntrust_bundle_path = {}\njoin_token_file = {}\n",
        local_keys(machine),
        Value::from(trust_domain),
        Value::from(servers),
        quoted(&machine.public("bundle.pem")),
        quoted(&machine.secret("join-token"))
    )
}

/// The beginning of a new configuration, which does not depend on the cluster.
fn local_keys(machine: &Machine<'_>) -> String {
    format!(
        "# Written by `chancery-agent join`. All keys: docs/reference/agent-configuration.md\n\
         data_dir = {}\n\n# The Workload API.\nsocket_path = {}\n",
        quoted(&machine.data_dir()),
        quoted(&machine.socket())
    )
}

fn quoted(path: &Path) -> Value {
    Value::from(path.display().to_string())
}
