//! `status`, `list`, `show`, durations and previews, with real nodes.

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{LIMIT, eventually};
use rustix::process::Signal;

use super::run::{Home, pid_of, signal, text};

const OBJECTS: &str = r#"
id=spiffe://example.org
chancery entry create -entryID web -parentID $id/node -spiffeID $id/web -selector unix:uid:7 -x509SVIDTTL 1h -jwtSVIDTTL 90
chancery token generate -ttl 7d
chancery department create shop
chancery swarm create research -minter $id/web
chancery role bind viewer -spiffeID $id/web -all
chancery lock -unknown -spiffeID $id/old -reason test -for 1d
chancery federation create -trustDomain other.test -bundleEndpointURL "https://$api" -bundleEndpointProfile https_web
chancery bundle show | chancery bundle set -id spiffe://other.test
chancery invite admin alice | chancery login -invitation
chancery bundle show >bundle.pem
chancery context add prod -server "$api" -trustBundle bundle.pem
chancery export >all.yaml
"#;

#[tokio::test]
async fn show_finds_what_list_prints_for_every_kind() -> anyhow::Result<()> {
    let home = Home::new()?;
    let mut run = home.dev("-nodes 1 -keys disk -swarms -o json")?;
    let cluster = run.json().await?;
    let api = text(&cluster["nodes"][0]["api"])?;
    let shell = async |script: &str| {
        home.shell(
            &cluster,
            &format!("export XDG_CONFIG_HOME=$PWD/config; api={api}\n{script}"),
        )
        .await
    };
    shell(OBJECTS).await?;

    for (script, expected) in [
        ("chancery entry show web", "X509-SVID TTL"),
        (
            "chancery -o json entry list -entryID web",
            r#""x509_svid_ttl":3600"#,
        ),
        ("chancery -o json entry show web", r#""jwt_svid_ttl":90"#),
        ("chancery bundle list -o table", "\nother.test  "),
        ("chancery federation list -status -o table", "LAST SUCCESS"),
        ("chancery context show prod", api),
        (
            "chancery lock show spiffe://example.org/old",
            "Reason : test",
        ),
        ("! chancery department show odd 2>&1", "(NotFound)"),
        ("! chancery -context prod status 2>&1", "chancery login"),
        ("chancery apply - -adopt -dryRun <all.yaml", "shop"),
        (
            "chancery apply all.yaml -adopt -dryRun -yes; chancery set list",
            "no sets",
        ),
        (
            "chancery apply all.yaml -adopt -yes; chancery set list",
            "NAME\ndefault",
        ),
        (
            "chancery swarm delete research -dryRun >&2; chancery swarm list",
            "research",
        ),
        ("chancery-agent api fetch x509 -timeout 1d -o json", "{"),
        ("chancery-agent help quorum_lost", "Remedy"),
        ("chancery-agent version", "chancery-agent "),
    ] {
        let output = shell(script).await?;
        ensure!(output.contains(expected), "{script}: {output}");
    }

    for noun in
        "entry set host agent token invite department role signin member federation localauthority"
            .split(' ')
    {
        let table = shell(&format!("chancery {noun} list -o table")).await?;
        let (headings, rows) = table.split_once('\n').context(noun)?;
        ensure!(headings == headings.to_uppercase(), "{table}");
        let name = rows.split_whitespace().next().context(noun)?;
        let json = shell(&format!("chancery -o json {noun} show {name}")).await?;
        ensure!(
            json.starts_with('{') && json.contains(name.trim_start_matches("spiffe://example.org")),
            "{json}"
        );
        shell(&format!(
            "chancery {noun} show {name}; ! chancery {noun} show odd"
        ))
        .await?;
    }
    ensure!(run.stop(Signal::INT).await?.success());
    Ok(())
}

#[tokio::test]
async fn status_is_short_and_then_names_each_problem() -> anyhow::Result<()> {
    let home = Home::new()?;
    let mut run = home.dev("-keys disk -restartAfter 0s -o json")?;
    let cluster = run.json().await?;
    let status = format!(
        "chancery -socketPath {} status",
        text(&cluster["nodes"][0]["socket"])?
    );
    let page_with = async |part: &str| {
        eventually(part, LIMIT, async || {
            let page = home.shell(&cluster, &status).await?;
            Ok(page.contains(part).then_some(page))
        })
        .await
    };
    let page = page_with("All is well.").await?;
    ensure!(
        page.lines().count() <= 12 && page.contains("3 of 3 ready"),
        "{page}"
    );

    for (node, condition, command) in [
        (2, "member_down", "chancery invite server -replaces "),
        (1, "quorum_lost", "chancery cluster recover"),
    ] {
        signal(pid_of(&cluster["nodes"][node])?, Signal::KILL)?;
        let page = page_with(condition).await?;
        ensure!(page.contains(command), "{page}");
        let json = home
            .shell(&cluster, &format!("! {status} -check -o json"))
            .await?;
        ensure!(json.contains(r#""healthy":false"#), "{json}");
    }
    ensure!(run.stop(Signal::INT).await?.success());
    Ok(())
}
