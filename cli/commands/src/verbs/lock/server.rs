//! `lock -server`.

use std::time::Duration;

use chancery_admin_client::error::CliError;
use chancery_admin_client::session::{Session, request};
use chancery_admin_client::{input, shell_word};
use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
use chancery_api::chancery::cluster::v1::{ClusterReport, ListChildrenRequest};
use chancery_api::chancery::lock::v1 as api;
use chancery_base::printable;
use chancery_conditions::catalogue::authorities::{AUTHORITY_COMPROMISED, KEY_REVOKED_UPSTREAM};

use super::{client, effect, plain};
use crate::verbs::rotate::{FORCED_TIME, show_recent, watch_after_theft};

pub(super) async fn run(
    session: &mut Session<'_, '_>,
    mut message: api::LockServerRequest,
    wait: Duration,
) -> Result<(), CliError> {
    let mut client = client(session).await?;
    show_recent(session).await?;
    if !message.dry_run && session.stderr_is_terminal() {
        let preview = client.lock_server(request(api::LockServerRequest {
            dry_run: true,
            ..message.clone()
        }));
        for suspect in session.call(preview).await.map_err(plain)?.suspects {
            let question = format!(
                "{} may have been added by the thief, and would get new keys. Is it yours?",
                describe(&suspect)
            );
            if input::confirms(&question, session.host())? {
                message.confirmed.push(suspect.name);
            }
        }
    }
    let done = session
        .call(client.lock_server(request(message.clone())))
        .await
        .map_err(plain)?;
    let (now, flags) = (session.now_unix_s(), session.flags());
    let report = |effect| {
        effect::Report {
            effect,
            dry_run: message.dry_run,
            now,
            flags: flags.clone(),
        }
        .text()
    };
    let steps = done
        .steps
        .iter()
        .map(|step| format!("{}\n", printable(step)));
    session.print("chancery.lock.v1.LockServerResponse", &done, || {
        Ok(done.effects.iter().map(report).chain(steps).collect())
    })?;

    let mut left = done.failures.clone();
    left.extend(
        done.effects
            .iter()
            .flat_map(|effect| effect.failures.clone()),
    );
    if !done.suspects.is_empty() {
        let names = Vec::from_iter(done.suspects.iter().map(describe));
        let flags = String::from_iter(
            done.suspects
                .iter()
                .map(|one| format!(" -confirmServer {}", shell_word(&one.name))),
        );
        left.push(format!(
            "The thief may have added these servers, and they are still members of their cluster: {}. Run `lock -server` now for \
             each that is not yours, and repeat this command for the others with{flags}",
            names.join(", ")
        ));
    }
    if message.dry_run {
        return input::warn(&left, session.host());
    }
    if done.has_rotation && !left.is_empty() {
        session.err("The rotation has begun; `chancery status` shows it.\n")?;
    }
    super::fail_for(&left)?;
    let is_forced = message.force_after_seconds.is_some();
    if done.has_rotation {
        watch_after_theft(session, wait, is_forced).await?;
    }
    if done.cluster_id.is_empty() {
        return Ok(());
    }
    wait_for_own_cluster(session, &done, wait, is_forced).await
}

/// The hosts of a downstream cluster trust its keys until its own rotation has revoked them.
async fn wait_for_own_cluster(
    session: &mut Session<'_, '_>,
    stolen: &api::LockServerResponse,
    wait: Duration,
    is_forced: bool,
) -> Result<(), CliError> {
    let wait = wait.saturating_add(FORCED_TIME * u32::from(is_forced));
    let mut client = ClusterClient::new(session.channel().await?);
    let unfinished = [AUTHORITY_COMPROMISED.name, KEY_REVOKED_UPSTREAM.name];
    let has_finished = |report: &ClusterReport| {
        let mut conditions = report.conditions.iter();
        report.shut_out_node_ids.contains(&stolen.node_id)
            && !conditions.any(|one| unfinished.contains(&one.name.as_str()))
    };
    for _ in 0..=wait.as_secs() {
        let listed = session
            .call(client.list_children(request(ListChildrenRequest {})))
            .await?;
        if listed
            .children
            .iter()
            .filter(|child| child.cluster_id == stolen.cluster_id)
            .all(|child| child.reports.first().is_some_and(has_finished))
        {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let remedy = match is_forced {
        true => {
            "If that cluster was restored or recovered since, it ignores this lock: run `chancery rotate -compromised` there, and then here"
        }
        false => "To end it now, repeat this command with -force",
    };
    super::fail_for(&[format!(
        "The server's own cluster still trusts the stolen keys, and so do its hosts. `chancery status` there shows what its \
         rotation waits for. {remedy}"
    )])
}

fn describe(suspect: &api::Suspect) -> String {
    let node = (!suspect.id.is_empty()).then(|| format!("node {}", suspect.id));
    let name = (suspect.name != suspect.id).then(|| suspect.name.clone());
    let address = (!suspect.address.is_empty()).then(|| format!("at {}", suspect.address));
    printable(&Vec::from_iter([name, node, address].into_iter().flatten()).join(" ")).into_owned()
}
