//! `login -invitation`.

use chancery_admin_client::contexts::{Context, Contexts};
use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::network::{Credentials, Network, Node, SignInKey};
use chancery_admin_client::session::{Session, request};
use chancery_admin_client::target::{Remote, Scope, Target};
use chancery_api::chancery::access::v1::GetCallerRequest;
use chancery_api::chancery::invite::v1::RedeemRequest;
use chancery_api::chancery::invite::v1::invitations_client::InvitationsClient;
use chancery_setup::{Machine, read_invitation};

use super::{Login, client, end_previous, print};

impl Login {
    pub(super) fn run_invited(&self, host: &mut Host<'_>) -> Result<(), CliError> {
        let line = read_invitation(self.invitation_file.as_deref(), host.stdin)
            .and_then(|line| line.require(&["admin"]))
            .map_err(CliError::Local)?;
        let (contexts, named) = (Contexts::of(host)?, self.common.target.context.as_ref());
        let files = contexts.named(named.unwrap_or(&line.cluster_name))?;
        let name = &files.name;
        let mut nodes = Vec::from_iter(line.keys.iter().map(|key| Node {
            id: String::new(),
            address: String::new(),
            key_sha256: hex::encode(key),
        }));
        let known = files.exists().then(|| files.load()).transpose()?;
        // Only the user can turn a context to other servers.
        if let Some(known) = known.as_ref().filter(|_| named.is_none()) {
            nodes.retain(|node| {
                known.workload_socket.is_none()
                    && known
                        .nodes
                        .iter()
                        .any(|pinned| pinned.key_sha256 == node.key_sha256)
            });
            if nodes.is_empty() {
                return Err(CliError::Message(format!(
                    "the context {name} exists with other servers or credentials; pass `-context {name}` to replace it, as after a restore, or another name"
                )));
            }
        }
        let key = SignInKey::generate()?;
        let known = known.unwrap_or_default();
        let context = Context {
            servers: line.addresses,
            nodes,
            provider_ca_file: known.provider_ca_file,
            // A department's context stays one, and only the user can turn it to another cluster.
            providers: known.providers.clone().filter(|_| named.is_none()),
            cluster_id: known.cluster_id,
            ..Context::default()
        };
        let remote = Remote {
            network: Network::new(
                context,
                Credentials::Key(key.clone()),
                Scope::Cluster,
                false,
            ),
            files: None,
        };
        Session::run_at(
            Target::Remote(remote.clone()),
            self.common.output,
            host,
            async |session| {
                let context = Context {
                    providers: known.providers,
                    ..remote.network.discovered_context().await?
                };
                let mut invitations = InvitationsClient::new(session.channel().await?);
                session
                    .call(invitations.redeem(request(RedeemRequest {
                        token: line.secret,
                        kind: line.kind,
                        machine_fingerprint: Machine::fingerprint(),
                        ..Default::default()
                    })))
                    .await?;
                let previous = files.load_key().unwrap_or_default();
                files.save(&context)?;
                files.save_key(&key)?;
                let mut sign_ins = client(session).await?;
                let caller = session
                    .call(sign_ins.get_caller(request(GetCallerRequest {})))
                    .await?;
                print(session, &caller.sign_in.unwrap_or_default(), &files)?;
                match contexts.current()? {
                    None if contexts.all().len() == 1 => {
                        contexts.set_current(Some(name))?;
                        session.err("Commands use this context now. Next: chancery status\n")?;
                    }
                    Some(current) if current == *name => {}
                    _ => session.err(&format!(
                        "To make it the default, run `chancery context use {name}`.\n"
                    ))?,
                }
                end_previous(session, &remote, previous).await
            },
        )
    }
}
