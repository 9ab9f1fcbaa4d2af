//! Exchanges an invitation at its cluster. The secret is sent only to a node with one of the pinned keys.

use anyhow::{anyhow, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use chancery_api::chancery::invite::v1::invitations_client::InvitationsClient;
use chancery_api::chancery::invite::v1::{RedeemRequest, RedeemResponse};
use chancery_base::{environment, printable};
use chancery_client::proxy::Proxy;
use chancery_client::servers::{self, Servers};
use chancery_client::{node_keys, tls};

use crate::{InvitationLine, Machine};

/// A node whose clock is further off does not sign.
const CLOCKS_APART_MAX: i64 = 10;
/// The secret by which the cluster recognises a repeat.
const JOIN_ID: &str = "join-id";

/// A server or host with an invitation.
pub struct Joiner {
    line: InvitationLine,
    id: Vec<u8>,
}

impl Joiner {
    /// Continues an earlier attempt of this machine, if there was one.
    pub fn new(line: InvitationLine, machine: &Machine<'_>) -> Self {
        let id = std::fs::read(machine.stored(&machine.secret(JOIN_ID)))
            .unwrap_or_else(|_| hex::encode(environment::random::<32>()).into());
        Self { line, id }
    }

    /// Checks the invitation and this machine's clock. The response has no usable token.
    ///
    /// # Errors
    /// The cluster cannot be reached or refuses the invitation, or the clocks differ.
    pub async fn check(&self) -> anyhow::Result<RedeemResponse> {
        let before = environment::now();
        let response = self.call(true).await?;
        let apart = before
            .saturating_sub(response.now)
            .max(response.now.saturating_sub(environment::now()));
        ensure!(
            apart <= CLOCKS_APART_MAX,
            "the clock of this machine differs from the cluster's by {apart} s; synchronise both, and try again"
        );
        Ok(response)
    }

    /// Uses the invitation, except in a dry run.
    ///
    /// # Errors
    /// The cluster cannot be reached, or refuses the invitation.
    pub async fn redeem(&self, machine: &mut Machine<'_>) -> anyhow::Result<RedeemResponse> {
        machine.create_secret(&machine.secret(JOIN_ID), &self.id)?;
        self.call(machine.is_dry_run()).await
    }

    async fn call(&self, dry_run: bool) -> anyhow::Result<RedeemResponse> {
        let InvitationLine {
            kind,
            addresses,
            keys,
            secret,
            ..
        } = self.line.clone();
        let mut config = tls::client_config(None, None)?;
        node_keys::pin(
            &mut config,
            keys.iter().map(hex::encode).collect(),
            "after a restore, create a new invitation",
        );
        let servers = Servers::new(addresses.clone(), None, Proxy::of_process()?)?;
        servers.set_tls(config);
        // Clones of one image have the same file.
        let proof = digest(
            &SHA256,
            &[&self.id, Machine::host_name().as_bytes()].concat(),
        )
        .as_ref()
        .to_vec();
        let request = RedeemRequest {
            token: secret,
            kind,
            proof,
            dry_run,
            addresses,
        };
        let call = |channel| async {
            InvitationsClient::new(channel)
                .redeem(servers::request(request.clone()))
                .await
        };
        servers
            .call(call)
            .await
            .map(|response| response.into_inner())
            .map_err(|status| match servers::is_from_server(&status) {
                true => anyhow!("{}", printable(status.message())),
                false => anyhow!(
                    "cannot reach the cluster at {}: {}",
                    request.addresses.join(", "),
                    anyhow::Error::new(status).root_cause()
                ),
            })
    }
}
