//! `swarm revoke` and `swarm delete`.

use std::collections::BTreeMap;

use chancery_admin_client::channel::Channel;
use chancery_admin_client::error::CliError;
use chancery_admin_client::output;
use chancery_admin_client::session::{Common, Session, request};
use chancery_api::chancery::swarm::v1::swarms_client::SwarmsClient;
use chancery_api::chancery::swarm::v1::{
    DeleteSwarmRequest, ListIdentitiesRequest, ListSwarmsRequest, LiveIdentity, RevokeRequest,
    RevokeResponse,
};
use chancery_base::printable;
use chancery_identity::swarm::{ancestors, is_within};
use clap::{ArgGroup, Args};

use super::identities::Identities;
use super::mint::minter;
use super::{Name, as_minter, client, get_swarm, pretty, template_of};

/// `swarm revoke`.
#[derive(Debug, Args)]
#[command(
    group = ArgGroup::new("target").required(true),
    mut_arg("argument", |name| name.required_unless_present("user")),
    after_help = "Examples:\n  \
    chancery swarm revoke research -task survey -reason \"prompt injection\"\n  \
    chancery swarm revoke research -agent \"$(cat agent/id)\"\n  \
    chancery swarm revoke -user alice\n  \
    chancery swarm revoke research -all -yes\n\n\
    When the command returns, no server mints or renews for these identities. A verifier that checks only signatures \
    accepts their credentials until they expire. `swarm unrevoke` withdraws a revocation.\n\n\
    A minter of the swarm needs no role to revoke its own AI agents: it calls with its own SVID, by -server and -workloadSocket."
)]
pub(crate) struct Revoke {
    #[command(flatten)]
    name: Name,
    /// Revokes this task with all its AI agents
    #[arg(long, value_name = "TASK", group = "target")]
    task: Option<String>,
    /// Revokes an AI agent with its children: its SPIFFE ID, or the last segment as `swarm tree` shows it
    #[arg(long, value_name = "ID", group = "target")]
    agent: Option<String>,
    /// Revokes all AI agents that act for the user with this sub claim; without NAME, in every swarm that has an
    /// identity provider
    #[arg(long, value_name = "SUB", group = "target")]
    user: Option<String>,
    /// With -user and without NAME: only the swarms with this identity provider; required if there are several
    #[arg(long = "userIssuer", value_name = "URL", requires = "user", conflicts_with_all = ["argument", "name"])]
    user_issuer: Option<String>,
    /// Revokes the whole swarm, which then mints nothing; needs -yes
    #[arg(long, group = "target")]
    all: bool,
    /// With -all: revokes the swarm; without -yes the command only prints what it would do
    #[arg(long)]
    yes: bool,
    /// Succeeds even if no live AI agent matches
    #[arg(long)]
    unknown: bool,
    /// Reason for the audit log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    pub(super) common: Common,
}

/// `swarm delete`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery swarm delete research -dryRun\n  \
    chancery swarm delete research -yes\n\n\
    A new swarm with the same prefix cannot mint until the revoked identities have ended.")]
pub(crate) struct Delete {
    #[command(flatten)]
    name: Name,
    /// Deletes the swarm; without -yes the command only prints what it would do
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    pub(super) common: Common,
}

impl Revoke {
    pub(super) async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let roles = as_minter::roles(session).await?;
        let only_reads = |role: &String| matches!(role.as_str(), "viewer" | "auditor");
        if !self.all && roles.is_some_and(|roles| roles.iter().all(only_reads)) {
            return self.revoke_as_minter(session).await;
        }
        if self.all && !self.yes {
            return dry_run(session, &self.name, "revoke", "stop the swarm").await;
        }
        if let Some(user) = &self.user {
            return self.revoke_user(session, user).await;
        }
        let agent = agent_id(session, &self.name, self.agent.as_deref()).await?;
        let mut client = client(session).await?;
        let call = client.revoke(request(RevokeRequest {
            swarm: self.name.get(),
            task: self.task.clone().unwrap_or_default(),
            agent,
            user: String::new(),
            all: self.all,
            reason: self.reason.clone().unwrap_or_default(),
        }));
        let revoked = session.call(call).await?;
        let done = match self.all {
            true => format!("Swarm {} mints no more identities.\n", self.name.get()),
            false => String::new(),
        };
        print(session, &revoked, &done)?;
        if self.unknown || !revoked.unreachable_nodes.is_empty() {
            return Ok(());
        }
        match (&self.task, &self.agent) {
            (Some(task), _) => self.fail_if_empty(session, &mut client, task).await,
            // A last segment has been looked up already.
            (_, Some(id)) if id.contains('/') => {
                let is_below = |identity: &LiveIdentity| is_within(&identity.spiffe_id, id);
                match lists(session, self.name.get(), is_below).await {
                    true => Ok(()),
                    false => Err(nobody(&format!("agent {id:?}"))),
                }
            }
            _ => Ok(()),
        }
    }

    async fn revoke_as_minter(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        if self.name.get().is_empty() {
            return Err(CliError::Flags(
                "a minter can revoke a user only in its own swarm; give the swarm's name",
            ));
        }
        let mut agent = self.agent.clone().unwrap_or_default();
        if !agent.is_empty() && !agent.contains('/') {
            let named = |live: &LiveIdentity| {
                let mut ids = ancestors(&live.spiffe_id);
                let id = ids.find(|id| id.rsplit('/').next() == Some(agent.as_str()));
                id.map(str::to_owned)
            };
            let found = as_minter::find(session, &self.name, "", named).await?;
            agent = found.ok_or_else(|| not_listed(&agent))?;
        }
        let message = RevokeRequest {
            swarm: self.name.get(),
            task: self.task.clone().unwrap_or_default(),
            agent,
            user: self.user.clone().unwrap_or_default(),
            all: false,
            reason: self.reason.clone().unwrap_or_default(),
        };
        let mut client = minter(session).await?;
        let revoked = session
            .call(client.revoke(request(message.clone())))
            .await?;
        match &self.user {
            Some(user) => print_user(session, &revoked, user, &message.swarm)?,
            None => print(session, &revoked, "")?,
        }
        if self.unknown || !revoked.unreachable_nodes.is_empty() {
            return Ok(());
        }
        let is_revoked = |live: &LiveIdentity| {
            let is_named = (message.agent.is_empty() || is_within(&live.spiffe_id, &message.agent))
                && (message.user.is_empty() || live.user == message.user);
            is_named.then_some(())
        };
        match as_minter::find(session, &self.name, &message.task, is_revoked).await {
            Ok(None) => Err(CliError::Message(
                "no node lists such a live identity of this minter, so this may have stopped nobody. It is revoked all \
                 the same. Check the name; a restarted node lists none from before. If the name is right, add -unknown"
                    .to_owned(),
            )),
            // The revocation has succeeded, even if this call fails.
            _ => Ok(()),
        }
    }

    /// Continues after a failure, so that one swarm does not keep the user's agents alive in the others.
    async fn revoke_user(&self, session: &mut Session<'_, '_>, user: &str) -> Result<(), CliError> {
        let mut client = client(session).await?;
        let (mut result, mut missed) = (Ok(()), Vec::new());
        let (named, others) = self.swarms_of_users(session, &mut client).await?;
        let (mut is_found, mut is_listed) = (false, false);
        let is_users = |identity: &LiveIdentity| identity.user == user;
        for swarm in named.iter().chain(&others).cloned() {
            // A swarm whose provider was removed may still have agents of the user.
            if others.contains(&swarm) && !lists(session, swarm.clone(), is_users).await {
                continue;
            }
            is_found = true;
            let call = client.revoke(request(RevokeRequest {
                swarm: swarm.clone(),
                user: user.to_owned(),
                reason: self.reason.clone().unwrap_or_default(),
                ..RevokeRequest::default()
            }));
            let revoked = match session.call(call).await {
                Ok(revoked) => revoked,
                Err(error) => {
                    let doing = format!("the user is not revoked in swarm {}", printable(&swarm));
                    let failed = Err(CliError::While {
                        doing,
                        source: Box::new(error),
                    });
                    if let Err(earlier) = std::mem::replace(&mut result, failed) {
                        session.err(&format!("{}\n", earlier.with_causes()))?;
                    }
                    continue;
                }
            };
            print_user(session, &revoked, user, &swarm)?;
            match lists(session, swarm.clone(), is_users).await {
                true => is_listed = true,
                false => missed.push(swarm),
            }
        }
        if !is_found {
            return Err(CliError::Message(
                "no swarm has such an identity provider; see `chancery swarm show`".to_owned(),
            ));
        }
        if result.is_ok() && !is_listed && !self.unknown {
            return Err(nobody(&format!(
                "user {user:?} (at Entra ID the sub claim differs for each audience, so set -userClaim oid)"
            )));
        }
        if is_listed && !missed.is_empty() {
            session.err(&format!(
                "warning: no node lists a live identity of user {user:?} in swarm {}; check the user's name there with `chancery swarm tree`. At \
                 Entra ID the sub claim differs for each audience, so set -userClaim oid\n", printable(&missed.join(", "))
            ))?;
        }
        result
    }

    /// The named swarm, or all that have the identity provider; and those that have none.
    async fn swarms_of_users(
        &self,
        session: &mut Session<'_, '_>,
        client: &mut SwarmsClient<Channel>,
    ) -> Result<(Vec<String>, Vec<String>), CliError> {
        if !self.name.get().is_empty() {
            return Ok((vec![self.name.get()], Vec::new()));
        }
        let swarms = session
            .call(client.list_swarms(request(ListSwarmsRequest {})))
            .await?
            .swarms;
        let (mut by_issuer, mut without) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for template in swarms.into_iter().filter_map(|swarm| swarm.template) {
            match template.users.map(|users| users.issuer) {
                Some(own)
                    if self
                        .user_issuer
                        .as_ref()
                        .is_none_or(|wanted| *wanted == own) =>
                {
                    by_issuer.entry(own).or_default().push(template.name);
                }
                Some(_) => {}
                None => without.push(template.name),
            }
        }
        if by_issuer.len() > 1 {
            let issuers = Vec::from_iter(by_issuer.into_keys()).join(", ");
            return Err(CliError::Message(format!(
                "the same name may be different people at {}; choose one with -userIssuer",
                printable(&issuers)
            )));
        }
        Ok((by_issuer.into_values().flatten().collect(), without))
    }

    /// The server revokes any task, also one whose name is mistyped.
    async fn fail_if_empty(
        &self,
        session: &mut Session<'_, '_>,
        client: &mut SwarmsClient<Channel>,
        task: &str,
    ) -> Result<(), CliError> {
        let call = client.list_identities(request(ListIdentitiesRequest {
            swarm: self.name.get(),
            task: task.to_owned(),
            page_token: String::new(),
            page_size: 1,
        }));
        match session.call(call).await {
            Ok(page) if page.identities.is_empty() => Err(nobody(&format!("task {task:?}"))),
            // The revocation has succeeded, even if this call fails.
            _ => Ok(()),
        }
    }
}

impl Delete {
    pub(super) async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        if !self.yes {
            return dry_run(session, &self.name, "revoke", "delete the swarm").await;
        }
        let name = self.name.get();
        let done = format!("Deleted swarm {name}.\n");
        let mut client = client(session).await?;
        let call = client.delete_swarm(request(DeleteSwarmRequest { name }));
        let revoked = session.call(call).await?;
        print(session, &revoked, &done)
    }
}

fn nobody(whom: &str) -> CliError {
    CliError::Message(format!(
        "no node lists a live identity of {whom}, so this may have stopped nobody. It is revoked all the same. Check the name \
         with `chancery swarm tree`; a restarted node lists none from before. If the name is right, add -unknown"
    ))
}

/// Whether a node lists such an identity. The revocation has succeeded, even if the call fails.
async fn lists(
    session: &mut Session<'_, '_>,
    swarm: String,
    matches: impl Fn(&LiveIdentity) -> bool,
) -> bool {
    let (name, mut identities) = (
        Name {
            argument: Some(swarm),
            name: None,
        },
        Identities::default(),
    );
    identities.add_listed(session, &name, None).await.is_err()
        || identities.members().any(|member| matches(&member.identity))
}

/// The SPIFFE ID of `-agent`; empty without the flag.
pub(super) async fn agent_id(
    session: &mut Session<'_, '_>,
    name: &Name,
    flag: Option<&str>,
) -> Result<String, CliError> {
    let agent = flag.unwrap_or_default();
    if agent.is_empty() || agent.contains('/') {
        return Ok(agent.to_owned());
    }
    let mut identities = Identities::default();
    identities.add_listed(session, name, None).await?;
    let found = identities.find(agent).map(str::to_owned);
    found.ok_or_else(|| not_listed(agent))
}

fn not_listed(segment: &str) -> CliError {
    CliError::Message(format!(
        "no node lists an agent {segment:?}; give its whole SPIFFE ID"
    ))
}

/// Prints what `-yes` would do: `verb` all identities, and `then`.
pub(super) async fn dry_run(
    session: &mut Session<'_, '_>,
    name: &Name,
    verb: &str,
    then: &str,
) -> Result<(), CliError> {
    let mut client = client(session).await?;
    let swarm = get_swarm(session, &mut client, name).await?;
    let template = template_of(&swarm)?;
    let advice = format!(
        "Would {verb} all identities of {} and {then}.\n",
        printable(&template.name)
    );
    if !session.is_json() {
        return session.out(&advice);
    }
    session.err(&advice)?;
    let value = serde_json::json!({"dry_run": true, "swarm": template.name});
    session.out(&output::value_json(&value)?)
}

/// Prints the revocation, and then `done`.
fn print(
    session: &mut Session<'_, '_>,
    revoked: &RevokeResponse,
    done: &str,
) -> Result<(), CliError> {
    let now = session.now_unix_s();
    let text = match &revoked.revocation {
        Some(revocation) => format!(
            "Revoked {} and all IDs below it until {}.\n{done}",
            printable(&revocation.id),
            pretty::moment(revocation.until, now)
        ),
        None => done.to_owned(),
    };
    print_as(session, revoked, text)
}

fn print_user(
    session: &mut Session<'_, '_>,
    revoked: &RevokeResponse,
    user: &str,
    swarm: &str,
) -> Result<(), CliError> {
    let until = pretty::moment(
        revoked.revocation.as_ref().map_or(0, |r| r.until),
        session.now_unix_s(),
    );
    let done = format!(
        "Revoked all agents of user {} in swarm {} until {until}.\n",
        printable(user),
        printable(swarm)
    );
    print_as(session, revoked, done)
}

fn print_as(
    session: &mut Session<'_, '_>,
    revoked: &RevokeResponse,
    text: String,
) -> Result<(), CliError> {
    session.print("chancery.swarm.v1.RevokeResponse", revoked, || Ok(text))?;
    if revoked.unreachable_nodes.is_empty() {
        return Ok(());
    }
    session.err(&format!(
        "warning: {} did not confirm the revocation; an unreachable node mints nothing until it has applied it\n",
        pretty::nodes(&revoked.unreachable_nodes)
    ))
}
