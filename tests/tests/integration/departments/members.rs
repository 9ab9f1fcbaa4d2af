//! What callers with roles can do, and what they cannot.

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::server::entry::v1::ListEntriesRequest;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_client::tls::ClientIdentity;
use chancery_tests::agent::Agent;
use chancery_tests::cluster::{Cluster, Options, eventually, text};
use chancery_tests::host::{Host, Setup};
use chancery_tests::tls::connect;

use super::issuer::Issuer;
use super::{LIMIT, Laptop, Terminal as _, words};

fn start(nodes: usize, issuer: &Issuer) -> anyhow::Result<Cluster> {
    let extra = &issuer.config(&["editor", "viewer", "root"]);
    let cluster = Cluster::start(&Options {
        nodes,
        keys: "memory",
        extra,
        ..Options::default()
    })?;
    cluster.ok("department create a -dnsSuffix a.test -maxEntries 4 -maxAgents 2 -maxTTL 10m")?;
    cluster.ok("department create secret")?;
    Ok(cluster)
}

#[tokio::test]
async fn editor_reaches_nothing_beyond_its_department() -> anyhow::Result<()> {
    let issuer = Issuer::start()?;
    let cluster = start(1, &issuer)?;
    let (api, trust) = (&cluster.nodes()[0].api, cluster.trust()?);
    let foreign = cluster.register("-parentID @/secret/host -spiffeID @/secret/db")?;
    let foreign_agent =
        Agent::attest(api, &trust, &cluster.join_token("@/secret/host")?, None).await?;
    cluster.ok("swarm create secret.bots -kind x509")?;
    let editor = issuer.job(&cluster, "editor", "editor -department a")?;
    let viewer = issuer.job(&cluster, "viewer", "viewer -department a")?;

    let token = editor.join_token("@/a/host")?;
    ensure!(
        !viewer.ok("entry show")?.contains(&token),
        "a viewer sees an unused join token"
    );
    let agent = Agent::attest(api, &trust, &token, None).await?;
    let own = editor.register("-parentID @/a/host -spiffeID @/a/web -dns web.a.test")?;
    editor.ok("swarm create a.bots -kind x509 -minter @/a/web")?;
    let provider = "-userIssuer http://127.0.0.1:1 -userAudience agents";
    editor.refused(
        &format!("swarm update a.bots {provider}"),
        "ask an administrator",
    )?;
    cluster.ok(&format!("swarm update a.bots {provider}"))?;
    editor.ok("swarm update a.bots -userScope publish")?;
    editor.refused(
        "swarm update a.bots -userClaim given_name",
        "ask an administrator",
    )?;
    editor.ok("swarm update a.bots -userIssuer=")?;
    let svids = agent.round(api).await?;
    ensure!(
        svids.len() == 2
            && svids
                .iter()
                .all(|svid| svid.expires_at <= chancery_base::environment::now() + 600)
    );

    let create = "entry create -selector unix:uid:1 -parentID @/a/host -spiffeID";
    let update = "entry update -selector unix:uid:1 -parentID @/a/host -entryID";
    let refusals = [
        (format!("{create} @/secret/db"), "not below /a"),
        (format!("{create} @/ab"), "not below /a"),
        (
            format!("{create} @/a/x -parentID @/secret/host"),
            "allowed parent",
        ),
        (
            format!("{create} @/a/x -parentID {}", foreign_agent.svid.id),
            "allowed parent",
        ),
        (format!("{create} @/a/x -dns wa.test"), "DNS suffixes"),
        (format!("{create} @/a/x -admin"), "`admin`"),
        (format!("{create} @/a/x -downstream"), "`downstream`"),
        (
            format!("{create} @/a/x -federatesWithEstate"),
            "may not federate",
        ),
        (format!("{create} @/a/x -x509SVIDTTL 601"), "600 s"),
        (
            format!("{create} @/a/x -entryID {foreign}"),
            "must begin with `a.`",
        ),
        (
            "entry create -node -selector x:y -spiffeID @/a/x".into(),
            "node aliases",
        ),
        (
            format!("{update} {own} -spiffeID @/secret/db"),
            "not below /a",
        ),
        ("token generate".into(), "-spiffeID"),
        (
            "token generate -spiffeID @/secret/host".into(),
            "not below /a",
        ),
        (
            "x509 mint -spiffeID @/a/web".into(),
            "administrator in all departments",
        ),
        (
            "jwt mint -spiffeID @/a/web -audience x".into(),
            "administrator in all departments",
        ),
        ("swarm mint a.bots -task t".into(), "can mint"),
        (
            "swarm create a.x -kind x509 -prefix /secret".into(),
            "not below /a",
        ),
        ("swarm create x -kind x509".into(), "must begin with `a.`"),
        ("federation list".into(), "in all departments"),
        (
            "bundle delete -id spiffe://other.org".into(),
            "in all departments",
        ),
        ("cluster status".into(), "in all departments"),
        (
            "department update a -maxEntries 9".into(),
            "in all departments",
        ),
        ("department suspend a".into(), "responder"),
        (
            "role bind administrator -job editor -department a".into(),
            "administrator",
        ),
    ];
    for (line, why) in &refusals {
        editor.refused(line, why)?;
    }
    viewer.refused(&format!("{create} @/a/x"), "editor or administrator")?;
    viewer.refused("audit search", "auditor")?;

    // A foreign object looks like a missing one.
    let missing_agent = "@/spire/agent/join_token/none";
    let pairs = [
        ("entry show -entryID", &*foreign, "none"),
        ("entry delete -entryID", &foreign, "none"),
        (
            "entry update -selector a:b -parentID @/a -spiffeID @/a/x -entryID",
            &foreign,
            "none",
        ),
        (
            "agent show -spiffeID",
            &foreign_agent.svid.id,
            missing_agent,
        ),
        ("agent ban -spiffeID", &foreign_agent.svid.id, missing_agent),
        (
            "agent evict -spiffeID",
            &foreign_agent.svid.id,
            missing_agent,
        ),
        ("swarm show", "secret.bots", "none"),
        ("swarm delete", "secret.bots", "none"),
        ("swarm revoke -all", "secret.bots", "none"),
        ("department show", "secret", "none"),
    ];
    for (line, foreign, missing) in pairs {
        let said = |name: &str| {
            anyhow::Ok(
                editor
                    .refused(&format!("{line} {name}"), "")?
                    .replace(&words(name)[0], "X"),
            )
        };
        assert_eq!(said(foreign)?, said(missing)?, "{line}");
    }
    for line in [
        "entry show",
        "agent list",
        "swarm list",
        "department list",
        "role list",
        "audit search -event state_changed",
    ] {
        let seen = editor.ok(&format!("{line} -output json"))?;
        ensure!(
            !seen.contains("secret") && !seen.contains(foreign_agent.path()),
            "{line}: {seen}"
        );
    }
    assert_eq!(editor.value("entry count")?["count"], 2);
    assert_eq!(editor.value("agent count")?["count"], 1);
    let events = editor.run("audit search -output json")?;
    let said = text(&events);
    ensure!(
        events.stderr == b"note: this covers only your departments\n",
        "{said}"
    );
    for wanted in [
        "job:editor",
        "workload_x509_svid",
        "call_refused",
        "a.bots",
        agent.path(),
    ] {
        ensure!(said.contains(wanted), "{wanted}: {said}");
    }
    ensure!(
        cluster
            .ok("audit search -actor job:editor")?
            .contains("/a/web")
    );
    let of_a = cluster.ok("audit search -department a -log admin -log issuance -output json")?;
    for wanted in ["role_binding", "workload_x509_svid", "a.bots", agent.path()] {
        ensure!(of_a.contains(wanted), "{wanted}: {of_a}");
    }
    ensure!(!of_a.contains("secret"), "{of_a}");

    editor.join_token("@/a/host2")?;
    editor.refused("token generate -spiffeID @/a/host3", "quota of 2 agents")?;
    editor.ok(&format!("{create} @/a/fourth -entryID a.fourth"))?;
    editor.refused(&format!("{create} @/a/fifth"), "quota of 4 entries")?;
    cluster
        .condition(&cluster.nodes()[0], "department_full")
        .await?;
    let used = |line: &str| {
        line.starts_with("chancery_department_used{")
            && line.contains("\"a\"")
            && line.contains("entries")
    };
    let is_full = || async { Ok((cluster.nodes()[0].metric(used)? == 4.0).then_some(())) };
    eventually("the metric of entries", LIMIT, is_full).await?;
    editor.ok(&format!("agent evict -spiffeID {}", agent.svid.id))?;
    editor.ok(&format!("entry delete -entryID {own}"))?;
    Ok(())
}

#[tokio::test]
async fn sign_in_survives_a_lost_node_and_ends_on_request() -> anyhow::Result<()> {
    let issuer = Issuer::start()?;
    let cluster = start(3, &issuer)?;
    let root = issuer.job(&cluster, "root", "administrator -all")?;
    let backup = root.0.path().join("backup");
    let backup = format!("backup save -file {}", backup.display());
    for line in [
        "cluster status",
        "logger get",
        "debug getinfo",
        "healthcheck",
        "hsm keys",
        "x509 mint -spiffeID @/x",
        &backup,
    ] {
        root.ok(line)?;
    }
    root.ok("role bind editor -job editor -department a")?;

    let (editor, thief, token) = (
        Laptop::new(&cluster)?,
        Laptop::new(&cluster)?,
        issuer.token("editor")?,
    );
    editor.refused("entry show", "chancery login")?;
    ensure!(
        !editor.login("root", &token)?.status.success(),
        "a job signed in as another one"
    );
    ensure!(editor.login("editor", &token)?.status.success());
    ensure!(text(&thief.login("editor", &token)?).contains("used before"));

    // The only node whose address was given.
    cluster.signal(&cluster.nodes()[0].id, libc::SIGKILL)?;
    cluster.leader(&cluster.nodes()[1]).await?;
    let register = || async { Ok(editor.register("-parentID @/a -spiffeID @/a/web").ok()) };
    eventually("a write through another node", LIMIT, register).await?;
    ensure!(editor.ok("whoami")?.contains("job:editor"));

    ensure!(root.ok("signin list")?.contains("job:editor"));
    root.ok("signin end -subject job:editor")?;
    editor.refused("entry show", "chancery login")?;
    root.ok("logout")?;
    let left = cluster
        .json(&cluster.nodes()[1], &["signin", "list"])?
        .to_string();
    ensure!(!left.contains("job:"), "{left}");
    Ok(())
}

#[tokio::test]
async fn sign_in_after_its_provider_has_changed_is_refused_at_once() -> anyhow::Result<()> {
    let issuer = Issuer::start()?;
    let cluster = start(1, &issuer)?;
    let [editor, viewer, root] =
        ["editor", "viewer", "root"].map(|job| issuer.job(&cluster, job, "viewer -all"));
    let file = &cluster.nodes()[0].config;
    let changed = std::fs::read_to_string(file)?
        .replace("job = \"editor\"", "job = \"other\"")
        .replace("name = \"viewer\"", "name = \"renamed\"");
    std::fs::write(file, changed)?;
    cluster.ok("config reload")?;
    editor?.refused("entry show", "chancery login")?;
    viewer?.refused("entry show", "chancery login")?;
    root?.ok("entry show").map(drop)
}

#[tokio::test]
async fn program_with_an_svid_has_its_roles_and_an_admin_gains_nothing() -> anyhow::Result<()> {
    let cluster = start(1, &Issuer::start()?)?;
    let api = &cluster.nodes()[0].api;
    let token = cluster.join_token("@/tools")?;
    let host = Host::with(Setup {
        token: Some(&token),
        ..Setup::of(&cluster)
    })?;
    host.serves().await?;
    cluster.register("-parentID @/tools -spiffeID @/ci")?;
    cluster.register("-parentID @/tools -spiffeID @/boss -admin")?;
    cluster.ok("role bind editor -spiffeID @/ci -department a")?;
    cluster.refused(
        "role bind editor -spiffeID @/a/ci -all",
        "only in that department",
    )?;
    let program = Laptop(tempfile::tempdir()?);
    let by = |id: &str| {
        format!(
            "-server {api} -workloadSocket {} -clientSpiffeID @/{id}",
            host.socket().display()
        )
    };
    for id in ["ci", "boss"] {
        eventually("an SVID", LIMIT, || async {
            Ok(program.ok(&format!("whoami {}", by(id))).ok())
        })
        .await?;
    }
    for name in ["x", "y"] {
        program.register(&format!("-parentID @/a -spiffeID @/a/{name} {}", by("ci")))?;
        program.register(&format!(
            "-parentID @/any -spiffeID @/secret/{name} {}",
            by("boss")
        ))?;
    }
    program.refused(
        &format!(
            "entry create -selector a:b -parentID @/a -spiffeID @/secret/z {}",
            by("ci")
        ),
        "not below /a",
    )?;
    for (line, error) in [
        ("logger get", "unknown service"),
        ("cluster token", "PermissionDenied"),
        (
            "role bind administrator -spiffeID @/boss -all",
            "PermissionDenied",
        ),
    ] {
        program.refused(&format!("{line} {}", by("boss")), error)?;
    }

    // Page tokens show no position among the entries of others.
    let agent = Agent::attest(
        api,
        &cluster.trust()?,
        &cluster.join_token("@/tools")?,
        None,
    )
    .await?;
    let svids = agent.round(api).await?;
    let svid = svids
        .into_iter()
        .find(|svid| svid.id.ends_with("/ci"))
        .context("the SVID")?;
    let identity = ClientIdentity {
        chain: svid.chain,
        key: svid.key,
    };
    let mut client =
        EntryClient::new(connect(api, &cluster.trust()?, Some(&identity), None).await?);
    let page = |page_token: String| ListEntriesRequest {
        page_size: 1,
        page_token,
        ..Default::default()
    };
    let (mut token, mut paths) = (String::new(), Vec::new());
    for _ in 0..3 {
        let response = client.list_entries(page(token)).await?.into_inner();
        paths.extend(
            response
                .entries
                .into_iter()
                .filter_map(|entry| entry.spiffe_id)
                .map(|id| id.path),
        );
        token = response.next_page_token;
        ensure!(token.parse::<u64>().is_err(), "{token}");
    }
    assert_eq!(
        (paths, token),
        (vec!["/a/x".to_owned(), "/a/y".to_owned()], String::new())
    );
    ensure!(client.list_entries(page("1".into())).await.is_err());

    cluster.ok("role unbind editor -spiffeID @/ci -department a")?;
    ensure!(
        client.list_entries(page(String::new())).await.is_err(),
        "an open connection kept its role"
    );
    Ok(())
}

#[tokio::test]
async fn certificate_for_a_sign_in_never_has_a_spiffe_id() -> anyhow::Result<()> {
    let cluster = start(1, &Issuer::start()?)?;
    cluster.register("-parentID @/tools -spiffeID @/boss -admin")?;
    let call = async |names: Vec<rcgen::SanType>, usages: Vec<rcgen::KeyUsagePurpose>| {
        let (key, mut params) = (
            rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
            rcgen::CertificateParams::default(),
        );
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, "chancery sign-in");
        (params.subject_alt_names, params.key_usages) = (names, usages);
        let identity = ClientIdentity {
            chain: vec![params.self_signed(&key)?.der().to_vec()],
            key: key.serialize_der(),
        };
        let channel = connect(
            &cluster.nodes()[0].api,
            &cluster.trust()?,
            Some(&identity),
            None,
        )
        .await?;
        anyhow::Ok(
            EntryClient::new(channel)
                .list_entries(ListEntriesRequest::default())
                .await?,
        )
    };
    let error = call(Vec::new(), Vec::new())
        .await
        .err()
        .context("a key without a sign-in was admitted")?;
    ensure!(error.to_string().contains("chancery login"), "{error}");
    let boss = rcgen::SanType::URI("spiffe://example.org/boss".try_into()?);
    for usages in [Vec::new(), vec![rcgen::KeyUsagePurpose::DigitalSignature]] {
        ensure!(
            call(vec![boss.clone()], usages).await.is_err(),
            "a self-signed certificate was taken for an SVID"
        );
    }
    Ok(())
}
