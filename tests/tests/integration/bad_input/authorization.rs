//! The reviewed authorization table, checked against a real node: every method with every
//! kind of caller that a test can create, and the resources that authorized callers reach.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use chancery_api::chancery::access::v1 as access;
use chancery_api::chancery::access::v1::sign_ins_client::SignInsClient;
use chancery_api::chancery::department::v1 as department;
use chancery_api::chancery::department::v1::estate_client::EstateClient;
use chancery_api::chancery::invite::v1 as invite;
use chancery_api::chancery::invite::v1::invitations_client::InvitationsClient;
use chancery_api::chancery::nested::v1::AttachRequest;
use chancery_api::chancery::nested::v1::nested_client::NestedClient;
use chancery_api::chancery::returns::v1::returns_client::ReturnsClient;
use chancery_api::chancery::returns::v1::{GetWindowRequest, ReportMemberRequest};
use chancery_api::chancery::swarm::v1 as swarm_api;
use chancery_api::chancery::swarm::v1::minter_client::MinterClient;
use chancery_api::chancery::swarm::v1::swarms_client::SwarmsClient;
use chancery_api::chancery::watch::v1::SubscribeRequest;
use chancery_api::chancery::watch::v1::watch_client::WatchClient;
use chancery_api::spire::api::server::agent::v1 as agent_api;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_api::spire::api::server::entry::v1::GetAuthorizedEntriesRequest;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::server::svid::v1 as svid_api;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_api::spire::api::types;
use chancery_api::spire::api::types::permission_denied_details::Reason;
use chancery_tests::agent::{Agent, attest_call};
use chancery_tests::cluster::{LIMIT, eventually, root};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::running::Running;
use super::site::{call, reason};

/// Time after which a call without an answer counts as accepted.
const ANSWER_LIMIT: Duration = Duration::from_secs(15);
/// Time after which an open stream counts as accepted.
const STREAM_LIMIT: Duration = Duration::from_secs(1);
const UNLIMITED: &str = "[ratelimit]\nattestation = false\n";

/// `node/admission/src/authz/golden.txt`: for each method, the cells by column name.
fn golden() -> anyhow::Result<BTreeMap<String, BTreeMap<String, String>>> {
    let text = std::fs::read_to_string(root().join("node/admission/src/authz/golden.txt"))?;
    let mut lines = text.lines().filter(|line| !line.starts_with('#'));
    let words =
        |line: &str| -> Vec<String> { line.split_whitespace().map(str::to_owned).collect() };
    let columns = words(lines.next().context("no header")?);
    let mut table = BTreeMap::new();
    for line in lines {
        let cells = words(line);
        ensure!(cells.len() == columns.len(), "{line}");
        let method = cells[0].clone();
        table.insert(method, columns.iter().cloned().zip(cells).skip(1).collect());
    }
    ensure!(table.len() > 60, "only {} methods", table.len());
    Ok(table)
}

fn is_refusal(cell: &str) -> bool {
    cell.starts_with(|c: char| c == '-' || c.is_ascii_uppercase())
}

/// Compares the answer to `method` with a cell of the table.
fn judge(method: &str, caller: &str, cell: &str, answer: Option<Status>) -> anyhow::Result<()> {
    let what = || format!("{method} by {caller}: the table says {cell}, the answer is {answer:?}");
    let denied = format!("authorization denied for method {method}");
    let is_denied = answer.as_ref().is_some_and(|s| s.message() == denied);
    let is_unknown = answer
        .as_ref()
        .is_some_and(|s| s.message().starts_with("unknown service "));
    // A `?` marks a decision that newer state could change; the node checks that before it answers.
    let cell = cell.trim_end_matches('?');
    if !is_refusal(cell) {
        ensure!(!is_denied && !is_unknown, what());
        return Ok(());
    }
    let status = answer.as_ref().with_context(what)?;
    if is_unknown {
        // The service is not exposed on the network, as in SPIRE.
        ensure!(cell == "-" && status.code() == Code::Unimplemented, what());
        return Ok(());
    }
    ensure!(is_denied && status.code() == Code::PermissionDenied, what());
    let wanted = match cell {
        "-" => None,
        "EXPIRED" => Some(Reason::AgentExpired),
        "NOTATTEST" => Some(Reason::AgentNotAttested),
        "NOTACTIVE" => Some(Reason::AgentNotActive),
        "BANNED" => Some(Reason::AgentBanned),
        _ => anyhow::bail!("unknown cell {cell}"),
    };
    ensure!(reason(status)? == wanted, what());
    Ok(())
}

/// Calls every method of the table as `caller`.
async fn every_method(channel: &Channel, caller: &str) -> anyhow::Result<()> {
    for (method, cells) in golden()? {
        let cell = cells
            .get(caller)
            .with_context(|| format!("no column {caller}"))?;
        let limit = if is_refusal(cell) {
            LIMIT
        } else if method.ends_with("/Watch") {
            STREAM_LIMIT
        } else {
            ANSWER_LIMIT
        };
        let answer = tokio::time::timeout(limit, call(channel, &method)).await;
        judge(&method, caller, cell, answer.ok().and_then(Result::err))?;
    }
    Ok(())
}

/// Renews an agent's SVID and uses the new one; returns the agent with the old SVID.
async fn superseded(node: &Running) -> anyhow::Result<Agent> {
    let old = node.agent().await?;
    let channel = old.connect(&node.api()).await?;
    let new = old.renew(channel.clone()).await?;
    new.post_status(new.connect(&node.api()).await?).await?;
    let over = || async { Ok(old.post_status(channel.clone()).await.err()) };
    eventually("the refusal of the old SVID", LIMIT, over).await?;
    Ok(old)
}

#[tokio::test]
async fn every_method_by_every_kind_of_caller_matches_authorization_table() -> anyhow::Result<()> {
    let top = "admin_ids = [\"spiffe://example.org/boss\"]";
    let node = Running::start(top, "", UNLIMITED).await?;
    let api = node.api();
    let (agent, other) = (node.agent().await?, node.agent().await?);
    let renewing = node.agent().await?;
    let pending = renewing.renew(renewing.connect(&api).await?).await?;
    let (banned, evicted) = (node.agent().await?, node.agent().await?);
    let id = |agent: &Agent| chancery_api::spire::api::types::Spiffeid {
        trust_domain: "example.org".into(),
        path: agent.path().into(),
    };
    let mut agents = AgentClient::new(node.admin().await?);
    let ban = agent_api::BanAgentRequest {
        id: Some(id(&banned)),
    };
    agents.ban_agent(ban).await?;
    let evict = agent_api::DeleteAgentRequest {
        id: Some(id(&evicted)),
    };
    agents.delete_agent(evict).await?;

    let downstream = node
        .workload(&agent, "/server", |e| e.downstream = true)
        .await?;
    let operator = node
        .workload(&agent, "/operator", |e| e.admin = true)
        .await?;
    let boss = node.workload(&agent, "/boss", |_| {}).await?;
    let workload = node.workload(&agent, "/shop", |_| {}).await?;
    let agent_like = node.workload(&agent, "/agent/spire/shop", |_| {}).await?;
    let callers = [
        ("none", node.anonymous().await?),
        ("agent", agent.connect(&api).await?),
        ("other-agent", other.connect(&api).await?),
        ("pending", pending.connect(&api).await?),
        ("old-serial", superseded(&node).await?.connect(&api).await?),
        ("banned", banned.connect(&api).await?),
        ("evicted", evicted.connect(&api).await?),
        ("downstream", node.caller(&downstream).await?),
        ("workload", node.caller(&workload).await?),
        ("agent-like", node.caller(&agent_like).await?),
        // Callers that may change state come last.
        ("adm-config", node.caller(&boss).await?),
        ("adm-entry", node.caller(&operator).await?),
        ("local", node.admin().await?),
    ];
    let mut seen = BTreeSet::from(["expired", "adm-expired", "srv-expired"]);
    for (caller, channel) in callers {
        every_method(&channel, caller).await?;
        seen.insert(caller);
    }
    // Callers of other trust domains fail the TLS handshake without a federated bundle; the
    // tests of the agent port and of the table itself cover them.
    seen.extend(["foreign", "frn-agent", "frn-admin", "own", "other"]);
    for (_, cells) in golden()? {
        let columns: BTreeSet<&str> = cells.keys().map(String::as_str).collect();
        ensure!(columns == seen, "columns {columns:?}, callers {seen:?}");
    }
    Ok(())
}

#[tokio::test]
async fn open_connection_after_svid_expiry_is_refused_only_for_agents() -> anyhow::Result<()> {
    let top = "admin_ids = [\"spiffe://example.org/boss\"]";
    let short = format!("[issuance]\nagent_ttl = \"10s\"\n{UNLIMITED}");
    let node = Running::start(top, "", &short).await?;
    let agent = node.agent().await?;
    let channel = agent.connect(&node.api()).await?;
    agent.post_status(channel.clone()).await?;
    let short = |entry: &mut types::Entry| entry.x509_svid_ttl = 8;
    let boss = node.workload(&agent, "/boss", short).await?;
    let admin = node.caller(&boss).await?;
    let server = |entry: &mut types::Entry| {
        short(entry);
        entry.downstream = true;
    };
    let server = node.workload(&agent, "/server", server).await?;
    let server_channel = node.caller(&server).await?;
    // The connections are open, but idle until their SVIDs have expired.
    let last = server.expires_at.max(boss.expires_at);
    let over = || async {
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        let is_refused = agent.post_status(channel.clone()).await.is_err();
        Ok((is_refused && i64::try_from(now)? > last).then_some(()))
    };
    eventually("the expiry of all SVIDs", LIMIT, over).await?;
    every_method(&channel, "expired").await?;
    every_method(&server_channel, "srv-expired").await?;
    every_method(&admin, "adm-expired").await
}

/// A CSR with the SPIFFE ID of another caller.
fn csr_with_spiffe_id(id: &str) -> anyhow::Result<Vec<u8>> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut params = rcgen::CertificateParams::new(Vec::new())?;
    params.subject_alt_names = vec![rcgen::SanType::URI(id.try_into()?)];
    Ok(params.serialize_request(&key)?.der().to_vec())
}

fn has_missed(status: &Status) -> bool {
    status.code() == Code::Unimplemented
}

/// Checks that the listed ID of an invitation does not pass for its secret.
async fn invitation_without_secret_is_refused(node: &Running) -> anyhow::Result<()> {
    let create = invite::CreateInvitationRequest {
        kind: "host".into(),
        name: "invited".into(),
        addresses: vec![node.api()],
        ..Default::default()
    };
    let created = InvitationsClient::new(node.admin().await?)
        .create_invitation(create)
        .await?;
    let id = created.into_inner().invitation.context("no invitation")?.id;
    let mut caller = InvitationsClient::new(node.anonymous().await?);
    for token in [Vec::new(), vec![0; 32], id.into_bytes()] {
        let request = invite::RedeemRequest {
            token,
            kind: "host".into(),
            proof: vec![1; 32],
            ..Default::default()
        };
        let status = caller
            .redeem(request)
            .await
            .err()
            .context("it was redeemed")?;
        ensure!(
            status.message().contains("has expired, was revoked"),
            "{status:?}"
        );
    }
    Ok(())
}

/// Checks that the caller on `channel` can do nothing in a swarm of another minter.
async fn swarm_of_other_minter_is_refused(node: &Running, channel: Channel) -> anyhow::Result<()> {
    let (swarm, task) = ("theirs".to_owned(), "t".to_owned());
    let template = Some(swarm_api::Template {
        name: swarm.clone(),
        minters: vec!["spiffe://example.org/theirs".to_owned()],
        ..Default::default()
    });
    let mut admin = SwarmsClient::new(node.admin().await?);
    admin
        .create_swarm(swarm_api::CreateSwarmRequest { template })
        .await?;
    let mint = swarm_api::MintRequest {
        swarm: swarm.clone(),
        task: task.clone(),
        ..Default::default()
    };
    let get = swarm_api::GetSwarmRequest {
        name: swarm.clone(),
    };
    let list = swarm_api::ListIdentitiesRequest {
        swarm: swarm.clone(),
        ..Default::default()
    };
    let extend = swarm_api::ExtendRequest {
        renewal: Some(swarm_api::RenewRequest {
            proof: Some(swarm_api::Proof::default()),
            ..Default::default()
        }),
        subject_token: "a.b.c".to_owned(),
    };
    let revoke = swarm_api::RevokeRequest {
        swarm,
        task,
        ..Default::default()
    };
    let mut caller = MinterClient::new(channel);
    let refusals = [
        caller.mint(mint).await.err(),
        caller.revoke(revoke).await.err(),
        caller.get_template(get).await.err(),
        caller.list_identities(list).await.err(),
        caller.renew(swarm_api::RenewRequest::default()).await.err(),
        caller.extend(extend).await.err(),
    ];
    let denied = Code::PermissionDenied;
    let unproved = Code::Unauthenticated;
    assert_eq!(
        refusals.map(|status| status.map(|status| status.code())),
        [denied, denied, denied, denied, unproved, unproved].map(Some)
    );
    Ok(())
}

#[tokio::test]
async fn authorized_caller_reaches_only_its_own_resources() -> anyhow::Result<()> {
    const AGENT: &str = "/spire.api.server.agent.v1.Agent";
    const ENTRY: &str = "/spire.api.server.entry.v1.Entry";
    const SVID: &str = "/spire.api.server.svid.v1.SVID";
    let node = Running::start("", "", UNLIMITED).await?;
    let (agent, other) = (node.agent().await?, node.agent().await?);
    let own = node.entry(&agent, "/own", |_| {}).await?;
    let theirs = node.entry(&other, "/theirs", |_| {}).await?;
    let channel = agent.connect(&node.api()).await?;
    let mut tried = BTreeSet::new();
    let mut is = |method: String| tried.insert(method);

    // proved: the agent of the join token, whatever SPIFFE ID the CSR has.
    let csr = csr_with_spiffe_id(&other.svid.id)?;
    let token = node.token().await?;
    let svid = attest_call(node.anonymous().await?, &token, csr.clone()).await?;
    let path = svid.id.context("no ID")?.path;
    assert_eq!(path, format!("/spire/agent/join_token/{token}"));
    is(format!("{AGENT}/AttestAgent"));

    // self: the caller, whatever SPIFFE ID the CSR has.
    let mut agents = AgentClient::new(channel.clone());
    let params = Some(agent_api::AgentX509svidParams { csr: csr.clone() });
    let renewed = agents
        .renew_agent(agent_api::RenewAgentRequest { params })
        .await?;
    let svid = renewed.into_inner().svid.context("no SVID")?;
    assert_eq!(svid.id.context("no ID")?.path, agent.path());
    other.post_status(other.connect(&node.api()).await?).await?;
    is(format!("{AGENT}/RenewAgent"));
    let status = agent_api::PostStatusRequest {
        agent_version: "mine".into(),
        ..Default::default()
    };
    agents.post_status(status).await?;
    let recorded = || async {
        let mut admin = AgentClient::new(node.admin().await?);
        let list = admin
            .list_agents(agent_api::ListAgentsRequest::default())
            .await?;
        let version = |of: &Agent| {
            let mut agents = list.get_ref().agents.iter();
            let found = agents.find(|a| a.id.as_ref().is_some_and(|id| id.path == of.path()));
            found.map(|a| a.agent_version.clone()).unwrap_or_default()
        };
        ensure!(version(&other) != "mine", "another agent's version changed");
        Ok((version(&agent) == "mine").then_some(()))
    };
    eventually("the agent's version", LIMIT, recorded).await?;
    is(format!("{AGENT}/PostStatus"));
    // Neither request can name an agent, and only a downstream server becomes a member.
    let mut returns = ReturnsClient::new(channel.clone());
    assert_eq!(
        returns
            .get_window(GetWindowRequest {})
            .await?
            .get_ref()
            .seconds,
        0
    );
    is("/chancery.returns.v1.Returns/GetWindow".to_owned());
    let member = ReportMemberRequest {
        cluster_id: chancery_base::environment::uuid_v4(),
        node_id: 1,
        past_cluster_ids: Vec::new(),
    };
    ensure!(returns.report_member(member).await.is_err());
    is("/chancery.returns.v1.Returns/ReportMember".to_owned());
    let vouch = chancery_api::chancery::returns::v1::VouchRequest {
        node_id: 2,
        hidden_token: chancery_raft_store::apply::hidden_token("own"),
    };
    ensure!(returns.vouch(vouch).await.is_err());
    is("/chancery.returns.v1.Returns/Vouch".to_owned());
    // It names no agent either.
    ensure!(
        returns
            .register_lasting_key(tonic::Request::new(Default::default()))
            .await
            .is_err()
    );
    is("/chancery.returns.v1.Returns/RegisterLastingKey".to_owned());
    let mut entries = EntryClient::new(channel.clone());
    let request = GetAuthorizedEntriesRequest::default();
    let got = entries.get_authorized_entries(request).await?.into_inner();
    let ids: Vec<&String> = got.entries.iter().map(|e| &e.id).collect();
    assert_eq!(ids, [&own]);
    is(format!("{ENTRY}/GetAuthorizedEntries"));
    let synced = agent.sync(channel.clone()).await?;
    let ids: Vec<&String> = synced.iter().map(|e| &e.id).collect();
    assert_eq!(ids, [&own]);
    is(format!("{ENTRY}/SyncAuthorizedEntries"));
    let nothing = tokio_stream::iter([SubscribeRequest::default()]);
    let updates = WatchClient::new(channel.clone()).subscribe(nothing).await?;
    let update = updates.into_inner().message().await?.context("no update")?;
    let ids: Vec<&String> = update.entries.iter().map(|e| &e.id).collect();
    assert_eq!(ids, [&own]);
    is("/chancery.watch.v1.Watch/Subscribe".into());
    // A downstream server does not choose its SPIFFE ID: the request has no field for it, and the
    // node uses only the key of the CSR.
    let server = node
        .workload(&agent, "/server", |e| e.downstream = true)
        .await?;
    let request = svid_api::NewDownstreamX509caRequest {
        csr: csr.clone(),
        ..Default::default()
    };
    let mut child = SvidClient::new(node.caller(&server).await?);
    match child.new_downstream_x509ca(request).await {
        Ok(signed) => {
            let chain = signed.into_inner().ca_cert_chain;
            let (ours, others) = (b"spiffe://example.org", other.svid.id.as_bytes());
            let leaf = chain.first().context("an empty chain")?;
            let has = |text: &[u8]| leaf.windows(text.len()).any(|w| w == text);
            ensure!(
                has(ours) && !has(others),
                "the certificate has the SPIFFE ID of the CSR"
            );
        }
        Err(status) => ensure!(
            has_missed(&status) || status.code() == Code::InvalidArgument,
            "{status:?}"
        ),
    }
    is(format!("{SVID}/NewDownstreamX509CA"));
    // The request names a cluster, never another caller.
    let itself = tokio_stream::iter([AttachRequest {
        cluster_id: "5f0f1a52-5d6e-4d7a-9b0a-0d3b1c1e2f30".into(),
        ..Default::default()
    }]);
    let mut child = NestedClient::new(node.caller(&server).await?);
    let answer = child.attach(itself).await?.into_inner().message().await?;
    ensure!(answer.context("no bundle")?.bundle.is_some());
    is("/chancery.nested.v1.Nested/Attach".into());
    let mut child = EstateClient::new(node.caller(&server).await?);
    let report = futures::stream::iter([department::AttachRequest::default()]);
    let answer = child.attach(report).await?.into_inner().message().await?;
    ensure!(answer.context("no estate")?.department.is_none());
    is("/chancery.department.v1.Estate/Attach".into());
    let keys = child.get_own_keys(department::GetOwnKeysRequest {}).await?;
    assert_eq!(keys.into_inner(), department::OwnKeys::default());
    is("/chancery.department.v1.Estate/GetOwnKeys".into());

    // A workload learns only about itself, and has no sign-in.
    let mut sign_ins = SignInsClient::new(channel.clone());
    let caller = sign_ins
        .get_caller(access::GetCallerRequest {})
        .await?
        .into_inner();
    assert_eq!((&caller.id, caller.is_admin), (&agent.svid.id, false));
    let created = sign_ins
        .create_sign_in(access::CreateSignInRequest::default())
        .await;
    let ended = sign_ins.sign_out(access::SignOutRequest {}).await;
    for status in [created.err(), ended.err()] {
        assert_eq!(
            status.map(|status| status.code()),
            Some(Code::FailedPrecondition)
        );
    }
    for method in ["CreateSignIn", "GetCaller", "SignOut"] {
        is(format!("/chancery.access.v1.SignIns/{method}"));
    }

    // entry: only entries whose parent is the caller; others are reported as not found.
    let signed = agent
        .sign(channel.clone(), &[own.clone(), theirs.clone()])
        .await?;
    ensure!(signed[0].is_ok(), "its own entry was refused");
    let refused = signed[1]
        .as_ref()
        .err()
        .context("an SVID for another agent's entry was signed")?;
    assert_eq!(
        (refused.code, refused.message.as_str()),
        (5, "entry not found or not authorized")
    );
    is(format!("{SVID}/BatchNewX509SVID"));
    let key = rcgen::PublicKeyData::subject_public_key_info(&rcgen::KeyPair::generate_for(
        &rcgen::PKCS_ECDSA_P256_SHA256,
    )?);
    let keys = [(&own, &key), (&theirs, &key)];
    let signed = chancery_tests::agent::sign_keys(channel.clone(), &keys).await?;
    ensure!(signed[0].is_ok(), "its own entry was refused");
    assert_eq!(signed[1].as_ref().err(), Some(refused));
    is("/chancery.signing.v1.Signing/BatchSignX509SVID".into());
    agent.jwt(channel.clone(), &own, "x").await?;
    let refused = agent.jwt(channel.clone(), &theirs, "x").await;
    let refused = refused
        .err()
        .context("a JWT-SVID for another agent's entry was signed")?;
    assert_eq!(
        (refused.code(), refused.message()),
        (Code::NotFound, "entry not found or not authorized")
    );
    is(format!("{SVID}/NewJWTSVID"));
    let params = vec![svid_api::NewWitsvidParams {
        entry_id: theirs,
        ..Default::default()
    }];
    let request = svid_api::BatchNewWitsvidRequest { params };
    match SvidClient::new(channel.clone())
        .batch_new_witsvid(request)
        .await
    {
        Err(status) => ensure!(has_missed(&status), "{status:?}"),
        Ok(signed) => ensure!(
            signed.get_ref().results.iter().all(|r| r.svid.is_none()),
            "a WIT-SVID for another agent's entry was signed"
        ),
    }
    is(format!("{SVID}/BatchNewWITSVID"));

    // proved: a minter that the template names, or the agent of a WIT-SVID and its proof.
    swarm_of_other_minter_is_refused(&node, channel).await?;
    for method in [
        "Extend",
        "GetTemplate",
        "ListIdentities",
        "Mint",
        "Renew",
        "Revoke",
    ] {
        is(format!("/chancery.swarm.v1.Minter/{method}"));
    }

    // proved: the secret of an invitation.
    invitation_without_secret_is_refused(&node).await?;
    is("/chancery.invite.v1.Invitations/Redeem".to_owned());

    let wanted: BTreeSet<String> = golden()?
        .into_iter()
        .filter(|(_, cells)| ["self", "entry", "proved"].contains(&cells["own"].as_str()))
        .map(|(method, _)| method)
        .collect();
    ensure!(tried == wanted, "tried {tried:?}, the table has {wanted:?}");
    Ok(())
}
