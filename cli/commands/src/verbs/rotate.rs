//! `rotate`: calls `Advance` for each kind of authority, until all are done or the time is over.

use std::time::Duration;

use chancery_admin_client::channel::Channel;
use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::session::{CALL_DEADLINE, Common, Session, request};
use chancery_admin_client::{input, shell_word, text};
use chancery_api::chancery::rotation::v1 as api;
use chancery_api::chancery::rotation::v1::rotation_client::RotationClient;
use chancery_base::environment::Stopwatch;
use chancery_base::printable;
use clap::Args;
use serde_json::json;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::lock::disrupted_text;
use crate::flags;

const DEFAULT_WAIT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a node has failed to prepare. Each attempt writes to the log.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// What holders get after a taint even with `-force`: three polls of SPIRE's agent.
const RENEWAL_TIME: Duration = Duration::from_secs(15);
/// With `-force`, the command runs this much longer than `-wait`, for the steps that cannot be skipped.
const FORCED_TIME: Duration = Duration::from_secs(60);

/// `rotate`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery rotate\n  \
    chancery rotate -compromised\n\n\
    It prepares new authorities, waits until agents, departments and partners can have them, and activates them. \
    The exit code is 1 if it has not finished; it then prints the command that continues.")]
pub(crate) struct Rotate {
    /// The keys may be stolen: also taints the old authorities, waits until their SVIDs are replaced, and revokes them
    #[arg(long)]
    compromised: bool,
    /// Also revokes the JWT and WIT keys that the downstream server with this SPIFFE ID has published; may be repeated
    #[arg(long = "downstream", value_name = "ID", requires = "compromised")]
    downstream_ids: Vec<String>,
    /// Ends a move to an HSM: taints the authorities whose keys were in files, waits until their SVIDs are replaced, and revokes them
    #[arg(long = "revokeFileKeys", conflicts_with = "compromised")]
    revoke_file_keys: bool,
    /// Rotates only this kind; may be repeated
    #[arg(long = "kind", value_name = "KIND", value_parser = ["x509", "jwt", "wit", "wag", "access"])]
    kinds: Vec<String>,
    /// Longest total time to wait; by default 2m. Without -compromised, the default adds the time that federation partners, kubelets and CI jobs need to fetch the bundle
    #[arg(long, value_name = "DURATION", value_parser = flags::duration)]
    wait: Option<Duration>,
    /// Activates even if departments, federation partners or servers are missing, and revokes after -wait even if old SVIDs are still in use
    #[arg(long)]
    force: bool,
    /// Continues the rotation with this ID, and keeps the authorities that it has created
    #[arg(long, value_name = "ID")]
    resume: Option<String>,
    /// Only prints the authorities that it would replace, and the users that it would interrupt
    #[arg(long = "dryRun")]
    dry_run: bool,
    #[command(flatten)]
    common: Common,
}

/// The rotation of one kind.
struct Kind {
    replaced: api::Replaced,
    progress: api::Progress,
    /// Since its last step.
    waiting: Stopwatch,
}

impl Rotate {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        Session::run(&self.common, host, async |session| {
            let mut client = RotationClient::new(session.channel().await?);
            let plan = self.plan(session, &mut client).await?;
            if self.dry_run {
                session.print("chancery.rotation.v1.Plan", &plan, || Ok(plan_text(&plan)))?;
                if plan.bundle_sync_seconds > 0 {
                    session.err(&format!(
                        "It would wait up to {} s, until kubelets and running CI jobs have the new root.\n",
                        plan.bundle_sync_seconds
                    ))?;
                }
                return input::warn(&plan.warnings, session.host());
            }
            let command = self.command(&plan.id) + &session.flags();
            session.err(&format!(
                "After an interruption, continue with: {command}\n"
            ))?;
            session.err(&disrupted_text(&plan.disrupted))?;
            let kinds = self.follow(session, &client, &plan).await?;
            input::warn(&plan.warnings, session.host())?;
            self.report(session, &plan.id, &kinds, &command)
        })
    }

    async fn plan(
        &self,
        session: &mut Session<'_, '_>,
        client: &mut RotationClient<Channel>,
    ) -> Result<api::Plan, CliError> {
        let call = client.get_plan(request(api::GetPlanRequest {
            compromised: self.compromised,
            file_keys: self.revoke_file_keys,
            downstream_ids: self.downstream_ids.clone(),
            resume: self.resume.clone().unwrap_or_default(),
        }));
        let mut plan = session.call(call).await?;
        plan.kinds
            .retain(|one| self.kinds.is_empty() || self.kinds.contains(&one.kind));
        match plan.kinds.is_empty() {
            true => Err(CliError::Flags("the cluster has no authority of this kind")),
            false => Ok(plan),
        }
    }

    fn revokes(&self) -> bool {
        self.compromised || self.revoke_file_keys
    }

    fn command(&self, id: &str) -> String {
        let mode = if self.compromised {
            " -compromised"
        } else if self.revoke_file_keys {
            " -revokeFileKeys"
        } else {
            ""
        };
        let kinds: String = self
            .kinds
            .iter()
            .map(|kind| format!(" -kind {kind}"))
            .collect();
        let servers: String = self
            .downstream_ids
            .iter()
            .map(|id| format!(" -downstream {}", shell_word(id)))
            .collect();
        format!(
            "chancery rotate{mode}{servers}{kinds} -resume {}",
            shell_word(id)
        )
    }

    /// Each kind has its own calls, so that a slow one does not delay the others.
    async fn follow(
        &self,
        session: &mut Session<'_, '_>,
        client: &RotationClient<Channel>,
        plan: &api::Plan,
    ) -> Result<Vec<Kind>, CliError> {
        let partners = if self.revokes() {
            0
        } else {
            plan.refresh_hint.into()
        };
        let verifiers = u64::max(partners, plan.bundle_sync_seconds.into());
        let wait = self
            .wait
            .unwrap_or(DEFAULT_WAIT + Duration::from_secs(verifiers));
        let limit = if self.force {
            wait.saturating_add(FORCED_TIME)
        } else {
            wait
        };
        let (began, mut calls) = (Stopwatch::start(), JoinSet::new());
        // Unlike X.509, the kinds of tokens do not wait for the stolen server to confirm.
        let with_published = plan
            .kinds
            .iter()
            .position(|one| one.kind != "x509")
            .unwrap_or(0);
        let next_call = |at: usize, kind: &Kind, pause: Duration| {
            // Holders cannot hand back tokens, so waiting does not help them.
            let is_over = began.elapsed() >= wait || kind.replaced.kind != "x509";
            let message = api::AdvanceRequest {
                replaced: Some(kind.replaced.clone()),
                published: if at == with_published {
                    plan.published.clone()
                } else {
                    Vec::new()
                },
                all_kinds: plan.kinds.clone(),
                compromised: self.compromised,
                revoke: self.revoke_file_keys,
                force: self.force,
                ignore_holders: self.force
                    && is_over
                    && kind.progress.stage == "replacing"
                    && kind.waiting.elapsed() >= RENEWAL_TIME,
            };
            let mut client = client.clone();
            async move {
                tokio::time::sleep(pause).await;
                let answer =
                    tokio::time::timeout(CALL_DEADLINE, client.advance(request(message))).await;
                (
                    at,
                    answer.unwrap_or_else(|_| Err(Status::unavailable("no answer"))),
                )
            }
        };
        let mut kinds = Vec::from_iter(plan.kinds.iter().map(Kind::new));
        for (at, kind) in kinds.iter().enumerate() {
            calls.spawn(next_call(at, kind, Duration::ZERO));
        }
        while let Some(Ok((at, answer))) = calls.join_next().await {
            let kind = &mut kinds[at];
            match answer {
                Ok(response) => kind.update(session, response.into_inner())?,
                Err(status)
                    if matches!(
                        status.code(),
                        Code::PermissionDenied | Code::Unauthenticated
                    ) && kind.progress.stage.is_empty() =>
                {
                    return Err(session.failure(status));
                }
                Err(status) => kind.progress.missing = vec![session.failure(status).with_causes()],
            }
            if !matches!(&*kind.progress.stage, "done" | "blocked") && began.elapsed() < limit {
                let pause = if kind.progress.stage == "preparing" {
                    RETRY_INTERVAL
                } else {
                    POLL_INTERVAL
                };
                calls.spawn(next_call(at, kind, pause));
            }
            self.show_bar(session, &kinds, began.elapsed());
        }
        session.host().bar().erase();
        Ok(kinds)
    }

    fn show_bar(&self, session: &mut Session<'_, '_>, kinds: &[Kind], elapsed: Duration) {
        let each = 2 + u64::from(self.revokes());
        let done = kinds.iter().map(|kind| match &*kind.progress.stage {
            "done" => each,
            "replacing" => 2,
            "publishing" => 1,
            _ => 0,
        });
        let what = match kinds.iter().map(|kind| kind.progress.holders).max() {
            Some(holders @ 1..) => format!("{} s, holders: {holders}", elapsed.as_secs()),
            _ => format!("{} s", elapsed.as_secs()),
        };
        session
            .host()
            .bar()
            .show_steps(&what, done.sum(), each * kinds.len() as u64);
    }

    fn report(
        &self,
        session: &mut Session<'_, '_>,
        id: &str,
        kinds: &[Kind],
        command: &str,
    ) -> Result<(), CliError> {
        let (done, left): (Vec<_>, Vec<_>) =
            kinds.iter().partition(|kind| kind.progress.stage == "done");
        input::warn(
            &Vec::from_iter(done.iter().flat_map(|kind| kind.missing())),
            session.host(),
        )?;
        let each = kinds.iter().map(|kind| {
            json!({
                "kind": kind.replaced.kind,
                "replaced": kind.replaced.authority_ids,
                "stage": kind.progress.stage,
                "missing": kind.progress.missing,
            })
        });
        let result = match self.revokes() {
            true => "done; the old keys are revoked",
            false => "done; the old keys stay trusted until they expire",
        };
        session.print_struct(
            &json!({"id": id, "done": left.is_empty(), "kinds": Vec::from_iter(each)}),
            || {
                done.iter()
                    .map(|kind| line(&kind.replaced.kind, result))
                    .collect()
            },
        )?;
        if left.is_empty() {
            return Ok(());
        }
        let mut lines = vec![match self.compromised {
            true => "the stolen key may still be trusted".to_owned(),
            false if self.revoke_file_keys => "keys from files are still trusted".to_owned(),
            false => "the rotation has not finished".to_owned(),
        }];
        lines.extend(
            left.iter()
                .flat_map(|kind| kind.missing())
                .map(|line| format!("  {line}")),
        );
        lines.push(format!("To continue:\n  {command}"));
        if !self.force && left.iter().any(|kind| kind.progress.stage != "blocked") {
            let is_tainted = left.iter().all(|kind| kind.progress.stage == "replacing");
            let wait = if is_tainted { " -wait 15s" } else { "" };
            lines.push(format!("To continue without those who are missing, whose connections may then fail:\n  {command} -force{wait}"));
        }
        Err(CliError::Message(lines.join("\n")))
    }
}

impl Kind {
    fn new(replaced: &api::Replaced) -> Self {
        Self {
            replaced: replaced.clone(),
            progress: api::Progress::default(),
            waiting: Stopwatch::start(),
        }
    }

    fn update(
        &mut self,
        session: &mut Session<'_, '_>,
        progress: api::Progress,
    ) -> Result<(), CliError> {
        let was_busy = !self.progress.steps.is_empty() || self.progress.stage != progress.stage;
        if !progress.steps.is_empty() || self.progress.stage != progress.stage {
            self.waiting = Stopwatch::start();
        }
        for step in &progress.steps {
            session.err(&line(&self.replaced.kind, step))?;
        }
        // Once for each wait: the names change with every call.
        if was_busy && progress.steps.is_empty() && !matches!(&*progress.stage, "done" | "blocked")
        {
            for missing in &progress.missing {
                session.err(&line(&self.replaced.kind, &format!("waiting: {missing}")))?;
            }
        }
        self.progress = progress;
        Ok(())
    }

    fn missing(&self) -> impl Iterator<Item = String> {
        self.progress
            .missing
            .iter()
            .map(|text| line(&self.replaced.kind, text).trim_end().to_owned())
    }
}

fn plan_text(plan: &api::Plan) -> String {
    let describe = |step: &str, one: &api::Replaced| {
        let ids = text::or(&one.authority_ids.join(", "), "nothing");
        line(&one.kind, &format!("would {step} {ids}"))
    };
    let own = plan.kinds.iter().map(|one| describe("replace", one));
    let published = plan
        .published
        .iter()
        .map(|one| describe("revoke the published keys", one));
    own.chain(published)
        .chain([disrupted_text(&plan.disrupted)])
        .collect()
}

fn line(kind: &str, text: &str) -> String {
    format!("{}: {}\n", printable(kind), printable(text))
}
