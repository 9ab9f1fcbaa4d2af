//! Exchanges an invitation at its cluster. The secret is sent only to a node with one of the pinned keys.

use std::io::Write as _;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs as _};
use std::time::Duration;

use anyhow::{bail, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac;
use chancery_api::chancery::invite::v1::invitations_client::InvitationsClient;
use chancery_api::chancery::invite::v1::{RedeemRequest, RedeemResponse};
use chancery_base::environment::Stopwatch;
use chancery_base::release::Release;
use chancery_base::{environment, printable};
use chancery_client::proxy::Proxy;
use chancery_client::servers::{self, Servers};
use chancery_client::{node_keys, tls};

use crate::{InvitationLine, Machine};

/// A node whose clock is further off does not sign.
const CLOCKS_APART_MAX: i64 = 10;
/// The secret by which the cluster recognises a repeat.
const JOIN_ID: &str = "join-id";
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Ends the error for a node whose key the invitation lacks. Waiting does not help then.
const OTHER_KEY_ADVICE: &str = "after a restore, create a new invitation";

/// The token that the cluster gives to the joiner with this `proof`.
pub fn derive_token(secret: &[u8], proof: &[u8]) -> String {
    hex::encode(&hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), proof).as_ref()[..16])
}

/// A server or host with an invitation. Its calls are repeated for `-wait` while the cluster is unavailable.
pub struct Joiner {
    line: InvitationLine,
    id: Vec<u8>,
    wait: Duration,
    /// The agent that this host is, or was.
    agent_id: String,
    /// If this server belongs to a cluster already: the earlier IDs of that cluster, and then its present one.
    pub cluster_ids: Vec<String>,
}

impl Joiner {
    /// Continues an earlier attempt of this machine, if there was one.
    pub fn new(line: InvitationLine, machine: &Machine<'_>) -> Self {
        let id = std::fs::read(machine.stored(&machine.secret(JOIN_ID)))
            .unwrap_or_else(|_| hex::encode(environment::random::<32>()).into());
        Self {
            line,
            id,
            wait: machine.wait,
            agent_id: String::new(),
            cluster_ids: Vec::new(),
        }
    }

    /// For a host: the ID of its stored agent, and if it is a clone of another host, its own machine ID.
    #[must_use]
    pub fn on_host(mut self, agent_id: Option<&str>, clone_id: Option<&str>) -> Self {
        self.id.extend(
            clone_id
                .filter(|own| !self.id.ends_with(own.as_bytes()))
                .unwrap_or_default()
                .as_bytes(),
        );
        agent_id.unwrap_or_default().clone_into(&mut self.agent_id);
        self
    }

    /// Whether this machine has ever used an invitation.
    pub fn has_run(machine: &Machine<'_>) -> bool {
        machine.stored(&machine.secret(JOIN_ID)).exists()
    }

    /// Whether this machine received `token` for this invitation. That identifies a repeat, also after the invitation has expired.
    pub fn has_received(&self, token: &[u8]) -> bool {
        derive_token(&self.line.secret, &self.request(true).proof).as_bytes() == token
    }

    /// Checks the invitation and this machine's clock. The response has no usable token.
    ///
    /// # Errors
    /// The cluster cannot be reached or refuses the invitation, or the clocks differ.
    pub async fn check(&self) -> anyhow::Result<RedeemResponse> {
        self.call(&self.request(true)).await
    }

    /// Listens on `bound`, and asks a member to connect to `advertised`.
    ///
    /// # Errors
    /// It cannot, or as [`Self::check`].
    pub async fn check_callable(&self, bound: SocketAddr, advertised: &str) -> anyhow::Result<()> {
        // If this fails, the server of an earlier attempt has the port.
        let _listener = TcpListener::bind(bound);
        let peer_address = advertised.to_owned();
        self.call(&RedeemRequest {
            peer_address,
            ..self.request(true)
        })
        .await
        .map(drop)
    }

    /// Uses the invitation, except in a dry run.
    ///
    /// # Errors
    /// The cluster cannot be reached, or refuses the invitation.
    pub async fn redeem(&self, machine: &mut Machine<'_>) -> anyhow::Result<RedeemResponse> {
        machine.make_room(&machine.secret(JOIN_ID), &self.id)?;
        machine.create_secret(&machine.secret(JOIN_ID), &self.id)?;
        self.call(&self.request(machine.is_dry_run())).await
    }

    fn request(&self, dry_run: bool) -> RedeemRequest {
        // Clones of one image have the same file.
        let proof = digest(
            &SHA256,
            &[&self.id, Machine::host_name().as_bytes()].concat(),
        );
        RedeemRequest {
            token: self.line.secret.clone(),
            kind: self.line.kind.clone(),
            proof: proof.as_ref().to_vec(),
            dry_run,
            addresses: self.line.addresses.clone(),
            agent_id: self.agent_id.clone(),
            is_member: !self.cluster_ids.is_empty(),
            cluster_ids: self.cluster_ids.clone(),
            machine_fingerprint: Machine::fingerprint(),
            ..Default::default()
        }
    }

    async fn call(&self, request: &RedeemRequest) -> anyhow::Result<RedeemResponse> {
        let waited = Stopwatch::start();
        let mut reported = String::new();
        loop {
            let sent_at = environment::now();
            let call = |channel| async {
                InvitationsClient::new(channel)
                    .redeem(servers::request(request.clone()))
                    .await
            };
            let problem = match self
                .servers()?
                .call(call)
                .await
                .map(|response| response.into_inner())
            {
                Ok(response) if response.peer_error.is_empty() => {
                    if request.dry_run {
                        check_release(&response)?;
                        check_clock(sent_at, response.now)?;
                    }
                    return Ok(response);
                }
                Ok(response) => format!(
                    "the cluster cannot call this server at {}: {}; open that port, or pass an address that the other servers can reach as -address",
                    request.peer_address,
                    printable(&response.peer_error)
                ),
                Err(status) if !servers::is_from_server(&status) => {
                    self.unreachable(&anyhow::Error::new(status).root_cause().to_string())?
                }
                Err(status) if servers::is_temporary(&status) => {
                    self.unreachable(&printable(status.message()))?
                }
                Err(status) => bail!("{}", printable(status.message())),
            };
            ensure!(
                waited.elapsed() < self.wait && !problem.contains(OTHER_KEY_ADVICE),
                "{problem}"
            );
            if problem != reported {
                writeln!(
                    std::io::stderr(),
                    "Retrying for up to {} s: {problem}",
                    self.wait.as_secs()
                )?;
                reported = problem;
            }
            // The runtime has no other work.
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    fn servers(&self) -> anyhow::Result<Servers> {
        let mut config = tls::client_config(None, None)?;
        node_keys::pin(
            &mut config,
            self.line.keys.iter().map(hex::encode).collect(),
            OTHER_KEY_ADVICE,
        );
        let servers = Servers::new(self.line.addresses.clone(), None, Proxy::of_process()?)?;
        servers.set_tls(config);
        Ok(servers)
    }

    /// Describes a failed call. Its `cause` says nothing about names that do not resolve.
    fn unreachable(&self, cause: &str) -> anyhow::Result<String> {
        let proxy = Proxy::of_process()?;
        let addresses = &self.line.addresses;
        let mut causes = Vec::from_iter(addresses.iter().filter_map(|address| {
            let (host, port) = address.rsplit_once(':')?;
            if proxy.is_for(host, port.parse().ok()?) {
                return None;
            }
            Some(format!(
                "cannot resolve {host} ({})",
                address.to_socket_addrs().err()?
            ))
        }));
        causes.push(match causes.len() == addresses.len() {
            true => "correct DNS or /etc/hosts, or create an invitation with -address".to_owned(),
            false => cause.to_owned(),
        });
        Ok(format!(
            "cannot reach the cluster at {}: {}",
            addresses.join(", "),
            causes.join("; ")
        ))
    }
}

fn check_clock(sent_at: i64, cluster_time: i64) -> anyhow::Result<()> {
    let apart = sent_at
        .saturating_sub(cluster_time)
        .max(cluster_time.saturating_sub(environment::now()));
    ensure!(
        apart <= CLOCKS_APART_MAX,
        "the clock of this machine differs from the cluster's by {apart} s; synchronise both, and try again"
    );
    Ok(())
}

/// Every server of a supported release names its cluster.
fn check_release(response: &RedeemResponse) -> anyhow::Result<()> {
    ensure!(
        !response.cluster_ids.is_empty(),
        "the cluster's servers are more than one release older than this program ({}); upgrade them first",
        Release::CURRENT
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_release_without_cluster_ids_asks_for_an_upgrade() {
        let mut response = RedeemResponse::default();
        let error = check_release(&response).unwrap_err().to_string();
        assert!(error.ends_with("upgrade them first"), "{error}");
        response.cluster_ids.push("id".into());
        check_release(&response).unwrap();
    }
}
