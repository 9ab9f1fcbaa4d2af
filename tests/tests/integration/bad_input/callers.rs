//! Callers without permission, for each method.

use anyhow::{Context as _, ensure};
use chancery_api::METHODS;
use chancery_api::spire::api::server::agent::v1::CreateJoinTokenRequest;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_api::spire::api::types::permission_denied_details::Reason;
use chancery_http2::testing::LateClient;
use chancery_tests::agent::{Agent, attest_call, key_and_csr};
use chancery_tests::cluster::{LIMIT, eventually, text};
use chancery_tests::tls::{ClientIdentity, connect};
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::site::{Site, call, reason, refusal};

/// Methods that need no client certificate.
const OPEN: [&str; 5] = [
    "/spire.api.server.agent.v1.Agent/AttestAgent",
    "/spire.api.server.bundle.v1.Bundle/GetBundle",
    "/chancery.access.v1.SignIns/GetDiscovery",
    "/chancery.region.v1.Region/GetRegion",
    "/chancery.invite.v1.Invitations/Redeem",
];

/// Methods that are about the caller's own sign-in.
const OWN_SIGN_IN: [&str; 3] = [
    "/chancery.access.v1.SignIns/CreateSignIn",
    "/chancery.access.v1.SignIns/GetCaller",
    "/chancery.access.v1.SignIns/SignOut",
];

/// Methods that an agent calls for itself.
const AGENTS: [&str; 15] = [
    "/chancery.returns.v1.Returns/RegisterLastingKey",
    "/chancery.returns.v1.Returns/Vouch",
    "/chancery.returns.v1.Returns/GetWindow",
    "/chancery.returns.v1.Returns/ReportMember",
    "/chancery.signing.v1.Signing/BatchSignX509SVID",
    "/chancery.swarm.v1.Revocations/Watch",
    "/chancery.watch.v1.Watch/Subscribe",
    "/spire.api.server.agent.v1.Agent/PostStatus",
    "/spire.api.server.agent.v1.Agent/RenewAgent",
    "/spire.api.server.bundle.v1.Bundle/GetFederatedBundle",
    "/spire.api.server.entry.v1.Entry/GetAuthorizedEntries",
    "/spire.api.server.entry.v1.Entry/SyncAuthorizedEntries",
    "/spire.api.server.svid.v1.SVID/BatchNewWITSVID",
    "/spire.api.server.svid.v1.SVID/BatchNewX509SVID",
    "/spire.api.server.svid.v1.SVID/NewJWTSVID",
];

/// The service whose callers a swarm's template authorizes.
const MINTER: &str = "/chancery.swarm.v1.Minter/";

/// Services on the agent port.
const ON_THE_NETWORK: [&str; 31] = [
    "/chancery.host.v1.Hosts/",
    "/chancery.invite.v1.",
    "/chancery.settings.v1.Settings/",
    "/chancery.access.v1.",
    "/chancery.department.v1.",
    "/chancery.audit.v1.Audit/",
    "/chancery.cluster.v1.Cluster/",
    "/chancery.federation.v1.Federation/",
    "/chancery.inspect.v1.Inspect/",
    "/chancery.keys.v1.OfflineCa/",
    "/chancery.ledger.v1.Ledger/",
    "/chancery.lock.v1.Locks/",
    "/chancery.migrate.v1.Migration/",
    "/chancery.nested.v1.Nested/",
    "/chancery.region.v1.Region/",
    "/chancery.returns.v1.Returns/",
    "/chancery.rotation.v1.Rotation/",
    "/chancery.set.v1.Sets/",
    "/chancery.signing.v1.Signing/",
    MINTER,
    "/chancery.swarm.v1.AccessTokenAuthority/",
    "/chancery.swarm.v1.Revocations/",
    "/chancery.swarm.v1.Swarms/",
    "/chancery.swarm.v1.WagAuthority/",
    "/chancery.watch.v1.Watch/",
    "/spire.api.server.agent.v1.Agent/",
    "/spire.api.server.bundle.v1.Bundle/",
    "/spire.api.server.entry.v1.Entry/",
    "/spire.api.server.localauthority.v1.LocalAuthority/",
    "/spire.api.server.svid.v1.SVID/",
    "/spire.api.server.trustdomain.v1.TrustDomain/",
];

/// Additional services on the admin socket.
const ON_THE_SOCKET: [&str; 7] = [
    "/chancery.backup.v1.Backup/",
    "/chancery.keys.v1.Keys/",
    "/chancery.kubernetes.v1.Kubernetes/",
    "/chancery.oidc.v1.Oidc/",
    "/grpc.health.v1.Health/",
    "/spire.api.server.debug.v1.Debug/",
    "/spire.api.server.logger.v1.Logger/",
];

/// Whether a method belongs to one of these services.
fn is_of(method: &str, services: &[&str]) -> bool {
    services.iter().any(|service| method.starts_with(service))
}

/// Checks the answer to a method of an unknown service: it names the service.
fn no_such_service(method: &str, status: &Status) -> anyhow::Result<()> {
    let service = method.split('/').nth(1).unwrap_or_default();
    let wanted = (Code::Unimplemented, format!("unknown service {service}"));
    ensure!(
        (status.code(), status.message().to_owned()) == wanted,
        "{method}: {:?} {}",
        status.code(),
        status.message()
    );
    Ok(())
}

/// Checks the answer to an unauthorized caller: it names the method and nothing more.
fn denied(method: &str, status: &Status, wanted: Option<Reason>) -> anyhow::Result<()> {
    let text = format!("authorization denied for method {method}");
    ensure!(
        status.code() == Code::PermissionDenied && status.message() == text,
        "{method}: {:?} {}",
        status.code(),
        status.message()
    );
    let found = reason(status)?;
    ensure!(
        found == wanted,
        "{method}: the typed reason is {found:?}, not {wanted:?}"
    );
    Ok(())
}

async fn every_method_denied(channel: &Channel, except: &[&str]) -> anyhow::Result<usize> {
    let mut count = 0;
    for method in METHODS
        .iter()
        .filter(|m| !except.contains(m) && !OWN_SIGN_IN.contains(m))
    {
        let status = refusal(method, call(channel, method).await)?;
        if method.starts_with(MINTER) {
            // An empty request has no proof and names no swarm.
            let codes = [Code::Unauthenticated, Code::InvalidArgument];
            ensure!(codes.contains(&status.code()), "{method}: {status:?}");
        } else if is_of(method, &ON_THE_NETWORK) {
            denied(method, &status, None)?;
            count += 1;
        } else {
            no_such_service(method, &status)?;
        }
    }
    Ok(count)
}

/// Checks that every agent method is denied with the typed reason `wanted`.
async fn every_agent_method_denied(channel: &Channel, wanted: Reason) -> anyhow::Result<()> {
    for method in AGENTS {
        denied(
            method,
            &refusal(method, call(channel, method).await)?,
            Some(wanted),
        )?;
    }
    Ok(())
}

#[tokio::test]
async fn caller_without_certificate_may_only_attest_and_get_bundle() -> anyhow::Result<()> {
    let site = Site::shared().await?;
    let anonymous = site.anonymous().await?;
    let watch = site.watch().await?;
    let count = every_method_denied(&anonymous, &OPEN).await?;
    ensure!(count >= 50, "only {count} methods were tried");
    call(&anonymous, OPEN[1]).await.context("GetBundle")?;
    // A path that is not a method.
    let method = "/spire.api.server.entry.v1.Entry/DropEverything";
    let status = refusal(method, call(&anonymous, method).await)?;
    let text = "unknown method DropEverything for service spire.api.server.entry.v1.Entry";
    assert_eq!(
        (status.code(), status.message()),
        (Code::Unimplemented, text)
    );
    watch.unchanged_for_administrators().await
}

/// A client far away sends its requests while the responses are under way. That must not count as a
/// violation of HTTP/2, of which a few dozen end the connection.
#[tokio::test]
async fn refused_calls_whose_requests_end_later_keep_the_connection() -> anyhow::Result<()> {
    let site = Site::shared().await?;
    let config = chancery_client::tls::client_config(Some(site.trust()?), None)?;
    let stream = TcpStream::connect(&site.node().api).await?;
    // For a second the server tolerates late data of the last 50 calls.
    stream.set_nodelay(true)?;
    let name = ServerName::from(stream.peer_addr()?.ip());
    let connector = TlsConnector::from(std::sync::Arc::new(config));
    let mut client = LateClient::connect(connector.connect(name, stream).await?).await?;
    for n in 0..200 {
        let called = client.call("/spire.api.server.entry.v1.Entry/CountEntries");
        called.await.with_context(|| format!("call {n}"))?;
    }
    Ok(())
}

#[tokio::test]
async fn admin_methods_by_agent_or_workload_are_denied() -> anyhow::Result<()> {
    let site = Site::shared().await?;
    let agent = site.agent().await?;
    let entry_id = site.entry_of(&agent, "/web").await?;
    let channel = agent.connect(&site.node().api).await?;
    let watch = site.watch().await?;

    let own: Vec<&str> = OPEN.iter().chain(&AGENTS).copied().collect();
    let count = every_method_denied(&channel, &own).await?;
    ensure!(count >= 42, "only {count} methods were tried");
    watch
        .unchanged("an agent's calls of an administrator's methods")
        .await?;

    // A workload SVID of the same trust domain.
    let svid = agent
        .sign(channel, &[entry_id])
        .await?
        .pop()
        .context("no result")?;
    let svid = svid.map_err(|status| anyhow::anyhow!("{status:?}"))?;
    let identity = ClientIdentity {
        chain: svid.chain,
        key: svid.key,
    };
    let workload = connect(&site.node().api, &site.trust()?, Some(&identity), None).await?;
    every_method_denied(&workload, &own).await?;
    every_agent_method_denied(&workload, Reason::AgentNotAttested).await?;
    watch.unchanged_for_administrators().await
}

/// Bans or evicts an agent with the CLI.
fn ban_or_evict(site: &Site, verb: &str, agent: &Agent) -> anyhow::Result<()> {
    let output = site
        .cluster
        .cli(site.node(), &["agent", verb, "-spiffeID", &agent.svid.id])?;
    ensure!(output.status.success(), "agent {verb}: {}", text(&output));
    Ok(())
}

#[tokio::test]
async fn banned_and_evicted_agents_receive_typed_reason() -> anyhow::Result<()> {
    let site = Site::shared().await?;
    let (banned, evicted) = (site.agent().await?, site.agent().await?);
    let api = &site.node().api;
    let (open_banned, open_evicted) = (banned.connect(api).await?, evicted.connect(api).await?);
    banned.post_status(open_banned.clone()).await?;
    evicted.post_status(open_evicted.clone()).await?;

    ban_or_evict(&site, "ban", &banned)?;
    ban_or_evict(&site, "evict", &evicted)?;
    let watch = site.watch().await?;
    // On existing connections and on new ones.
    for channel in [open_banned, banned.connect(api).await?] {
        every_agent_method_denied(&channel, Reason::AgentBanned).await?;
    }
    for channel in [open_evicted, evicted.connect(api).await?] {
        every_agent_method_denied(&channel, Reason::AgentNotAttested).await?;
    }
    watch
        .unchanged("calls of banned and evicted agents")
        .await?;

    // A new join token for the same agent does not lift the ban. The error has no typed reason: the
    // agent has no identity to drop.
    let token = banned
        .path()
        .rsplit('/')
        .next()
        .context("an agent without a path")?;
    let request = CreateJoinTokenRequest {
        ttl: 60,
        token: token.into(),
        agent_id: None,
    };
    AgentClient::new(site.admin().await?)
        .create_join_token(request)
        .await?;
    let status = refusal(
        "a banned agent",
        attest_call(site.anonymous().await?, token, key_and_csr()?.1).await,
    )?;
    assert_eq!(
        (status.code(), status.message()),
        (Code::PermissionDenied, "failed to attest: agent is banned")
    );
    assert_eq!(reason(&status)?, None);
    watch.unchanged_for_administrators().await
}

#[tokio::test]
async fn agent_svid_after_first_use_of_renewed_svid_is_refused() -> anyhow::Result<()> {
    let site = Site::shared().await?;
    let agent = site.agent().await?;
    let api = &site.node().api;
    let old = agent.connect(api).await?;
    let renewed = agent.renew(old.clone()).await?;
    agent
        .post_status(old.clone())
        .await
        .context("the old SVID was refused before the new one was used")?;
    let new = renewed.connect(api).await?;
    renewed.post_status(new.clone()).await?;
    let method = "/spire.api.server.agent.v1.Agent/PostStatus";
    // The node activates the new SVID in the background after its first call.
    let status = eventually("the refusal of the old SVID", LIMIT, || async {
        Ok(agent.post_status(old.clone()).await.err())
    })
    .await?;
    denied(method, &status, Some(Reason::AgentNotActive))?;
    let watch = site.watch().await?;
    for channel in [old, agent.connect(api).await?] {
        every_agent_method_denied(&channel, Reason::AgentNotActive).await?;
    }
    renewed
        .post_status(new)
        .await
        .context("the new SVID was refused")?;
    watch.unchanged_for_administrators().await
}

#[tokio::test]
async fn every_method_with_empty_request_answers_without_internal_error() -> anyhow::Result<()> {
    let site = Site::shared().await?;
    let agent = site.agent().await?;
    site.entry_of(&agent, "/web").await?;
    let admin = site.admin().await?;
    let watch = site.watch().await?;

    for method in METHODS
        .iter()
        .filter(|m| !OPEN.contains(m) && !m.ends_with("/Watch"))
    {
        let answer = call(&admin, method).await;
        if !is_of(method, &ON_THE_NETWORK) && !is_of(method, &ON_THE_SOCKET) {
            no_such_service(method, &refusal(method, answer)?)?;
            continue;
        }
        // Some methods accept an empty request.
        let Err(status) = answer else { continue };
        match status.code() {
            // Methods that SPIRE does not implement either return SPIRE's message.
            Code::Unimplemented
                if [
                    "access token functionality is disabled",
                    "WAG functionality is disabled",
                    "WIT functionality is disabled",
                    "WIT-SVID functionality is not yet implemented",
                    "method List not implemented",
                ]
                .contains(&status.message()) => {}
            Code::FailedPrecondition
                if [
                    "upstream authority is not configured",
                    "there is no other voter",
                    "no rotation is open",
                    "this node has sent no backup that waits for a confirmation",
                    "this server has no registrar; set kubernetes.registrars",
                    "this node keeps no keys in a PKCS#11 token",
                    "no CA key is in an HSM; Chancery's full backups contain the keys in files",
                ]
                .contains(&status.message())
                    || status
                        .message()
                        .starts_with("issuance.jwt_issuer is not set") => {}
            // This cluster has neither an offline CA nor shared keys.
            Code::FailedPrecondition if method.contains(".OfflineCa/") => {}
            // The admin socket has no key to sign in with.
            Code::FailedPrecondition if OWN_SIGN_IN.contains(method) => {}
            // The method is not for administrators, or not on this socket.
            Code::PermissionDenied => denied(method, &status, None)?,
            // Only an agent of a swarm can renew.
            Code::Unauthenticated if *method == format!("{MINTER}Renew") => {}
            // The method requires fields.
            Code::InvalidArgument | Code::NotFound => {}
            code => anyhow::bail!("{method}: {code:?} {}", status.message()),
        }
    }
    // For an agent an empty batch is an error, for WIT-SVIDs as well.
    let method = "/spire.api.server.svid.v1.SVID/BatchNewWITSVID";
    let status = refusal(
        method,
        call(&agent.connect(&site.node().api).await?, method).await,
    )?;
    assert_eq!(
        (status.code(), status.message()),
        (Code::InvalidArgument, "missing parameters")
    );
    watch.unchanged_for_administrators().await
}
