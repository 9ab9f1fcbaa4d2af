//! `lock -server`.

use chancery_admin_client::error::CliError;
use chancery_admin_client::session::{Session, request};
use chancery_admin_client::{input, shell_word};
use chancery_api::chancery::lock::v1 as api;
use chancery_base::printable;

use super::{client, effect, plain};
use crate::verbs::rotate::{show_recent, watch_after_theft};

pub(super) async fn run(
    session: &mut Session<'_, '_>,
    mut message: api::LockServerRequest,
    wait: std::time::Duration,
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
            "These servers keep running, but get no new key or CA, because the thief may have added them: {}. Run `lock -server` for \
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
    // A second document would not be JSON any more.
    match done.has_rotation && !session.is_json() {
        true => watch_after_theft(session, wait, message.force_after_seconds.is_some()).await,
        false => Ok(()),
    }
}

fn describe(suspect: &api::Suspect) -> String {
    let node = (!suspect.id.is_empty()).then(|| format!("node {}", suspect.id));
    let name = (suspect.name != suspect.id).then(|| suspect.name.clone());
    let address = (!suspect.address.is_empty()).then(|| format!("at {}", suspect.address));
    printable(&Vec::from_iter([name, node, address].into_iter().flatten()).join(" ")).into_owned()
}
