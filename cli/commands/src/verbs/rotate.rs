//! `rotate`: starts a rotation and watches it. The leader takes the steps.

mod watch;

use std::time::Duration;

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::session::{Common, Session, request};
use chancery_admin_client::{input, shell_word, text};
use chancery_api::chancery::rotation::v1 as api;
use chancery_api::chancery::rotation::v1::rotation_client::RotationClient;
use chancery_base::printable;
use clap::Args;
use serde_json::json;

use super::lock::disrupted_text;
use crate::flags;

pub(super) const DEFAULT_WAIT: Duration = Duration::from_secs(120);
/// With `-force`, the command runs this much longer than `-wait`, for the steps that cannot be skipped.
pub(super) const FORCED_TIME: Duration = Duration::from_secs(90);

/// `rotate`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery rotate\n  \
    chancery rotate -retire\n  \
    chancery rotate -compromised\n\n\
    The cluster prepares new authorities, waits until hosts, departments and partners have them, and activates them. \
    This command only starts and watches that: the rotation continues after Ctrl-C, and after -wait, when the exit \
    code is 1. To watch it again, run the command with -resume that it prints.")]
pub(crate) struct Rotate {
    /// The keys may be stolen: they give no right from now on, and are revoked once their SVIDs are replaced. Ends all other sign-ins, and all invitations and tokens
    #[arg(long)]
    compromised: bool,
    /// Confirms that the server with this node ID, which the thief may have added or moved, is yours; may be repeated
    #[arg(long = "confirmServer", value_name = "NODE", requires = "compromised")]
    confirmed_servers: Vec<u64>,
    /// Confirms that the PIN of the HSM has changed since `lock -server`
    #[arg(long = "pinChanged", requires = "compromised")]
    pin_changed: bool,
    /// Also revokes the JWT and WIT keys that the downstream server with this SPIFFE ID has published; may be repeated
    #[arg(long = "downstream", value_name = "ID", requires = "compromised")]
    downstream_ids: Vec<String>,
    /// Also removes the old keys from the trust bundle, once nobody needs them
    #[arg(long)]
    retire: bool,
    /// Ends a move to an HSM now: taints the authorities whose keys were in files, waits until their SVIDs are replaced, and revokes them
    #[arg(long = "revokeFileKeys", conflicts_with = "compromised")]
    revoke_file_keys: bool,
    /// Rotates only this kind; may be repeated
    #[arg(long = "kind", value_name = "KIND", value_parser = ["x509", "jwt", "wit", "wag", "access"])]
    kinds: Vec<String>,
    /// How long to watch; by default 2m, plus the time that federation partners, kubelets, Istio proxies, CI jobs and OIDC verifiers need to fetch the bundle
    #[arg(long, value_name = "DURATION", value_parser = flags::duration)]
    wait: Option<Duration>,
    /// Continues without the hosts, departments, partners and servers that are missing, and revokes after -wait even if old SVIDs are still in use
    #[arg(long)]
    force: bool,
    /// Watches the rotation with this ID, and never begins a new one
    #[arg(long, value_name = "ID")]
    resume: Option<String>,
    /// The new keys of the running rotation with this ID may be stolen too: begins a new rotation that also replaces those
    #[arg(
        long,
        value_name = "ID",
        requires = "compromised",
        conflicts_with = "resume"
    )]
    restart: Option<String>,
    /// Cancels a planned rotation whose new keys do not sign yet
    #[arg(long, conflicts_with_all = ["compromised", "retire", "revoke_file_keys", "kinds", "force", "resume", "restart", "dry_run"])]
    cancel: bool,
    /// Only prints the authorities that it would replace, and the users that it would interrupt
    #[arg(long = "dryRun")]
    dry_run: bool,
    #[command(flatten)]
    common: Common,
}

impl Rotate {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        Session::run(&self.common, host, async |session| {
            let mut client = RotationClient::new(session.channel().await?);
            if self.cancel {
                let cancelled = session
                    .call(client.cancel(request(api::CancelRequest {})))
                    .await?;
                return session.print_struct(
                    &json!({"id": cancelled.id, "cancelled": true}),
                    || {
                        "The rotation is cancelled. Its new keys have left the trust bundle.\n"
                            .to_owned()
                    },
                );
            }
            let plan = session
                .call(client.preview(request(self.selection())))
                .await?;
            if self.dry_run {
                return show_plan(session, &plan);
            }
            session.err(&(disrupted_text(&plan.disrupted) + &recent_text(&plan.recent)))?;
            let wait = self.wait.unwrap_or(DEFAULT_WAIT);
            let start = api::StartRequest {
                selection: Some(self.selection()),
                force_after_seconds: self
                    .force
                    .then(|| u32::try_from(wait.as_secs()).unwrap_or(u32::MAX)),
                pin_changed: self.pin_changed,
                confirmed_servers: self.confirm(session, &plan.unconfirmed_servers)?,
            };
            let started = session.call(client.start(request(start))).await?;
            let command = self.command(&started.id) + &session.flags();
            if started.end == "open" {
                session.err(&format!(
                    "The rotation continues if this command ends. To watch it again: {command}\n"
                ))?;
            }
            let limit = match self.wait {
                _ if self.force => wait.saturating_add(FORCED_TIME),
                Some(wait) => wait,
                None => wait + Duration::from_secs(plan.bundle_sync_seconds.into()),
            };
            let progress =
                watch::until_end(session, client, started, &plan.published, limit).await?;
            input::warn(&plan.warnings, session.host())?;
            report(session, &progress, &command, self.force)
        })
    }

    fn selection(&self) -> api::Selection {
        api::Selection {
            compromised: self.compromised,
            resume: self.resume.clone().unwrap_or_default(),
            restart: self.restart.clone().unwrap_or_default(),
            file_keys: self.revoke_file_keys,
            downstream_ids: self.downstream_ids.clone(),
            retire: self.retire,
            kinds: self.kinds.clone(),
        }
    }

    /// The servers that a flag confirms, or the person at the terminal. The cluster refuses if one is left.
    fn confirm(
        &self,
        session: &mut Session<'_, '_>,
        servers: &[api::Server],
    ) -> Result<Vec<api::Server>, CliError> {
        let mut confirmed = Vec::new();
        for server in servers {
            if self.confirmed_servers.contains(&server.node_id)
                || session.stderr_is_terminal() && is_own(session, server)?
            {
                confirmed.push(server.clone());
            }
        }
        Ok(confirmed)
    }

    fn command(&self, id: &str) -> String {
        let modes = [
            (self.compromised, " -compromised"),
            (self.revoke_file_keys, " -revokeFileKeys"),
            (self.retire, " -retire"),
        ];
        let modes = String::from_iter(
            modes
                .into_iter()
                .filter(|(is_set, _)| *is_set)
                .map(|(_, flag)| flag),
        );
        format!("chancery rotate{modes} -resume {}", shell_word(id))
    }
}

/// For `lock -server`: lists what the thief may have added, if the caller may see that.
pub(super) async fn show_recent(session: &mut Session<'_, '_>) -> Result<(), CliError> {
    let mut client = RotationClient::new(session.channel().await?);
    let selection = api::Selection {
        compromised: true,
        ..Default::default()
    };
    match session.call(client.preview(request(selection))).await {
        Ok(plan) => session.err(&recent_text(&plan.recent)),
        Err(CliError::Refused(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Watches the rotation that `lock -server` has caused.
pub(super) async fn watch_after_theft(
    session: &mut Session<'_, '_>,
    wait: Duration,
    is_forced: bool,
) -> Result<(), CliError> {
    let mut client = RotationClient::new(session.channel().await?);
    let begun = session
        .call(client.get_progress(request(api::GetProgressRequest {})))
        .await?;
    let command = format!(
        "chancery rotate -compromised -resume {}{}",
        shell_word(&begun.id),
        session.flags()
    );
    session.err(&format!(
        "The rotation continues if this command ends. To watch it again: {command}\n"
    ))?;
    let progress = watch::until_end(
        session,
        client,
        begun,
        &[],
        wait.saturating_add(FORCED_TIME * u32::from(is_forced)),
    )
    .await?;
    // `lock -server` has printed its own document, and two would not be JSON.
    match session.is_json() {
        true => fail_unless_done(&progress, &command, is_forced),
        false => report(session, &progress, &command, is_forced),
    }
}

fn report(
    session: &mut Session<'_, '_>,
    progress: &api::Progress,
    command: &str,
    is_forced: bool,
) -> Result<(), CliError> {
    let is_done = progress.end == "done";
    let done = Vec::from_iter(progress.kinds.iter().filter(|kind| kind.stage == "done"));
    input::warn(
        &Vec::from_iter(done.iter().copied().flat_map(missing)),
        session.host(),
    )?;
    let each = progress.kinds.iter().map(|kind| {
            json!({"kind": kind.kind, "replaced": kind.replaced, "stage": kind.stage, "missing": kind.missing})
        });
    let result = |kind: &api::KindProgress| match progress.retires {
        // What is left of a key that an upstream CA has certified is in the warning.
        true if kind.steps.iter().all(|step| !step.starts_with("revoked"))
            && !kind.missing.is_empty() =>
        {
            "done; the old keys no longer sign"
        }
        true => "done; the old keys are revoked",
        false => "done; the old keys stay trusted until they expire",
    };
    session.print_struct(
        &json!({"id": progress.id, "done": is_done, "kinds": Vec::from_iter(each)}),
        || {
            done.iter()
                .map(|kind| line(&kind.kind, result(kind)))
                .collect()
        },
    )?;
    fail_unless_done(progress, command, is_forced)
}

fn missing(kind: &api::KindProgress) -> impl Iterator<Item = String> {
    kind.missing
        .iter()
        .map(|text| line(&kind.kind, text).trim_end().to_owned())
}

fn fail_unless_done(
    progress: &api::Progress,
    command: &str,
    is_forced: bool,
) -> Result<(), CliError> {
    if progress.end == "done" {
        return Ok(());
    }
    let left = Vec::from_iter(progress.kinds.iter().filter(|kind| kind.stage != "done"));
    let mut lines = vec![match &*progress.reason {
        "compromised" => "the stolen key may still be trusted".to_owned(),
        "file-keys" => "keys from files are still trusted".to_owned(),
        _ => "the rotation has not finished".to_owned(),
    }];
    lines.extend(
        left.iter()
            .copied()
            .flat_map(missing)
            .map(|line| format!("  {line}")),
    );
    lines.push(format!("It continues by itself. To watch it:\n  {command}"));
    if !is_forced && left.iter().any(|kind| kind.stage != "blocked") {
        let wait = if left.iter().all(|kind| kind.stage == "replacing") {
            " -wait 15s"
        } else {
            ""
        };
        lines.push(format!("To continue without those who are missing, whose connections may then fail:\n  {command} -force{wait}"));
    }
    Err(CliError::Message(lines.join("\n")))
}

fn is_own(session: &mut Session<'_, '_>, server: &api::Server) -> Result<bool, CliError> {
    let (node, address) = (server.node_id, printable(&server.peer_address));
    let question = format!(
        "The thief may have added or moved node {node} ({address}), and it would receive the new keys. Is it yours?"
    );
    input::confirms(&question, session.host())
}

fn show_plan(session: &mut Session<'_, '_>, plan: &api::Plan) -> Result<(), CliError> {
    let describe = |step: &str, one: &api::Replaced| {
        let ids = text::or(&one.authority_ids.join(", "), "nothing");
        line(&one.kind, &format!("would {step} {ids}"))
    };
    let own = plan.kinds.iter().map(|one| describe("replace", one));
    let published = plan
        .published
        .iter()
        .map(|one| describe("revoke the published keys", one));
    let servers = plan.unconfirmed_servers.iter().map(|server| {
        let (node, address) = (server.node_id, printable(&server.peer_address));
        format!("It would ask whether node {node} ({address}) is yours, unless you pass -confirmServer {node}.\n")
    });
    let page = own
        .chain(published)
        .chain([disrupted_text(&plan.disrupted), recent_text(&plan.recent)])
        .chain(servers);
    session.print("chancery.rotation.v1.Plan", plan, || Ok(page.collect()))?;
    if plan.bundle_sync_seconds > 0 {
        session.err(&format!(
            "It would wait up to {} s for federation partners, kubelets, Istio proxies, running CI jobs and OIDC verifiers.\n",
            plan.bundle_sync_seconds
        ))?;
    }
    input::warn(&plan.warnings, session.host())
}

fn recent_text(groups: &[String]) -> String {
    let heading = (!groups.is_empty()).then(|| {
        "\nRemove what the thief may have added, or it gets credentials of the new keys:\n"
            .to_owned()
    });
    heading
        .into_iter()
        .chain(
            groups
                .iter()
                .map(|group| format!("- {}\n", printable(group))),
        )
        .collect()
}

fn line(kind: &str, text: &str) -> String {
    format!("{}: {}\n", printable(kind), printable(text))
}
