//! `plan`, `apply` and `export`.

use anyhow::ensure;
use chancery_tests::agent::Agent;
use chancery_tests::cluster::{Cluster, Options, text};
use serde_json::Value;

use super::Terminal;
use super::issuer::Issuer;

const SHOP: &str = "set: shop
departments:
  - {name: shop}
federations:
  - {trust_domain: other.test, bundle_endpoint_url: 'https://127.0.0.1:1', bundle_endpoint_profile: https_web}
swarms:
  - {name: shop.bots, kinds: [x509]}
role_bindings:
  - {role: viewer, subject: spiffe://example.org/shop/web, department: shop}
entries:
  - for_each: [web, db]
    name: shop.${each}
    spiffe_id: /shop/${each}
    parent_id: /shop/host
    selectors: ['unix:user:${each}']
";

fn start(nodes: usize, extra: &str) -> anyhow::Result<Cluster> {
    Cluster::start(&Options {
        nodes,
        keys: "memory",
        extra,
        ..Options::default()
    })
}

/// Returns its path.
fn file(cluster: &Cluster, text: &str) -> anyhow::Result<String> {
    let path = cluster.dir().join("set.yaml");
    std::fs::write(&path, text)?;
    Ok(path.display().to_string())
}

fn entry(cluster: &Cluster, id: &str) -> anyhow::Result<Value> {
    Ok(cluster.value(&format!("entry show -entryID {id}"))?["entries"][0].take())
}

#[tokio::test]
async fn apply_changes_only_what_differs_and_prunes_only_its_set() -> anyhow::Result<()> {
    let cluster = start(3, "")?;
    let other = cluster.register("-parentID @/host -spiffeID @/other")?;
    let path = file(&cluster, SHOP)?;
    let plan = cluster.run(&format!("plan {path}"))?;
    ensure!(plan.status.code() == Some(2), "{}", text(&plan));
    cluster.refused(&format!("apply {path}"), "-yes")?;

    cluster.ok(&format!("apply {path} -yes"))?;
    cluster.ok(&format!("plan {path} -prune"))?;
    let token = cluster.join_token("@/shop/host")?;
    Agent::attest(&cluster.nodes()[0].api, &cluster.trust()?, &token, None).await?;
    let web = entry(&cluster, "shop.web")?;

    file(
        &cluster,
        &SHOP
            .replace("[web, db]", "[web]")
            .replace("kinds: [x509]", "kinds: [x509], rate: 7"),
    )?;
    let plan = text(&cluster.run(&format!("plan {path} -prune"))?);
    ensure!(
        ["shop.db", "rate", "1 agent"]
            .iter()
            .all(|part| plan.contains(part))
            && !plan.contains("shop.web"),
        "{plan}"
    );
    cluster.ok(&format!("apply {path} -yes"))?;
    entry(&cluster, "shop.db")?;
    cluster.ok(&format!("apply {path} -yes -prune"))?;

    ensure!(entry(&cluster, "shop.db").is_err() && entry(&cluster, "shop.web")? == web);
    entry(&cluster, &other)?;
    let events = cluster.ok("audit search -log admin")?;
    ensure!(
        events.contains("set shop created") && events.contains("entry shop.db deleted"),
        "{events}"
    );
    Ok(())
}

#[test]
fn apply_with_one_refused_object_changes_nothing() -> anyhow::Result<()> {
    let cluster = start(1, "")?;
    let refused =
        "{name: x, spiffe_id: /x, parent_id: /h, selectors: ['a:b'], federates_with: [none.test]}";
    let path = file(&cluster, &format!("{SHOP}  - {refused}\n"))?;

    cluster.refused(&format!("apply {path} -yes"), "set.yaml:16")?;

    ensure!(cluster.value("entry count")?["count"] == 0);
    ensure!(!cluster.ok("department list")?.contains("shop"));
    Ok(())
}

#[test]
fn export_then_adopt_changes_no_object() -> anyhow::Result<()> {
    let cluster = start(1, "")?;
    cluster.ok("department create a -dnsSuffix a.test")?;
    cluster.ok("swarm create a.bots -kind x509")?;
    cluster.ok("role bind editor -spiffeID @/ci -department a")?;
    cluster.register(
        "-parentID @/a/host -spiffeID @/a/web -dns web.a.test -hint null -x509SVIDTTL 90",
    )?;
    let before = cluster.value("entry show")?;

    let path = file(&cluster, &cluster.ok("export -as all")?)?;
    cluster.ok(&format!("apply {path} -adopt -yes"))?;

    ensure!(cluster.value("entry show")? == before);
    cluster.ok(&format!("plan {path} -prune"))?;
    ensure!(cluster.ok("export -set all")? == std::fs::read_to_string(&path)?);
    Ok(())
}

#[test]
fn export_lists_entries_in_the_order_of_identities() -> anyhow::Result<()> {
    let cluster = start(1, "")?;
    let apply = |entries: &[(&str, &str)]| {
        let entry = |(name, id): &(&str, &str)| {
            format!(
                "  - {{name: {name}, spiffe_id: /{id}, parent_id: /host, selectors: ['unix:uid:1']}}\n"
            )
        };
        let text = format!(
            "set: s\nentries:\n{}",
            Vec::from_iter(entries.iter().map(entry)).concat()
        );
        cluster.ok(&format!("apply {} -prune -yes", file(&cluster, &text)?))
    };
    apply(&[("zeta", "first"), ("alpha", "second"), ("mid", "third")])?;
    // A renamed entry keeps its position, although it is the newest.
    apply(&[("omega", "first"), ("alpha", "second"), ("mid", "third")])?;

    let exported = cluster.ok("export")?;
    let names = exported
        .lines()
        .filter_map(|line| line.strip_prefix("  - name: "));
    ensure!(names.eq(["omega", "alpha", "mid"]), "{exported}");
    Ok(())
}

#[test]
fn apply_refuses_an_order_of_identities_that_contradicts_the_file() -> anyhow::Result<()> {
    let cluster = start(1, "")?;
    let apply = |entries: &[(&str, &str, &str)]| {
        let entry = |(name, id, selectors): &(&str, &str, &str)| {
            format!(
                "  - {{name: {name}, spiffe_id: /{id}, parent_id: /host, selectors: [{selectors}]}}\n"
            )
        };
        let entries = String::from_iter(entries.iter().map(entry));
        let path = file(&cluster, &format!("set: s\nentries:\n{entries}"))?;
        anyhow::Ok(format!("apply {path} -prune -yes"))
    };
    let uid = "'unix:uid:1'";
    let (web, admin) = (("web", "web", uid), ("admin", "admin", uid));
    cluster.ok(&apply(&[web, admin])?)?;
    let before = cluster.ok("export")?;

    for instead_of_web in [
        ("new", "other", uid),
        ("new", "web", "'unix:uid:1', 'unix:gid:1'"),
        ("new", "web", "'unix:user:web'"),
    ] {
        cluster.refused(&apply(&[instead_of_web, admin])?, "move new below admin")?;
    }
    let new = ("new", "new", uid);
    cluster.refused(&apply(&[new, web, admin])?, "move new below web")?;
    cluster.says(&apply(&[admin, web])?, "move admin below web")?;
    assert_eq!(cluster.ok("export")?, before);

    // The order of entries for different processes does not matter, until one gets the other's selector.
    let db = ("db", "db", "'unix:uid:2'");
    cluster.ok(&apply(&[db, web, admin])?)?;
    let changed = apply(&[("db", "db", uid), web, admin])?;
    cluster.refused(&changed, "move db below web")?;

    // The first entry was deleted by accident. The error's command makes it the first again.
    cluster.ok("entry delete -entryID web")?;
    let again = apply(&[web, admin])?;
    cluster.refused(&again, "chancery entry delete -entryID admin")?;
    cluster.ok("entry delete -entryID admin")?;
    cluster.ok(&again)?;
    assert_eq!(cluster.ok("export")?, before);
    Ok(())
}

#[test]
fn apply_refuses_an_older_entry_that_would_displace_a_first_identity() -> anyhow::Result<()> {
    let cluster = start(1, "")?;
    // Each is the parent and the selectors of an entry. The first entry is the older one.
    let apply = |old: (&str, &str), web: (&str, &str)| {
        let entry = |name: &str, (parent, selectors): (&str, &str)| {
            format!(
                "  - {{name: {name}, spiffe_id: /{name}, parent_id: /{parent}, selectors: [{selectors}]}}\n"
            )
        };
        let text = format!(
            "set: s\nentries:\n{}{}",
            entry("old", old),
            entry("web", web)
        );
        anyhow::Ok(format!("apply {} -yes", file(&cluster, &text)?))
    };
    let refusal = "receives entry web first would receive this identity first";
    let web = ("host", "'unix:uid:1'");
    let narrower = ("host", "'unix:uid:1', 'unix:gid:1'");
    for (before, after) in [
        (("host", "'unix:uid:2'"), web),
        (("host", "'unix:uid:2'"), narrower),
        (("other", "'unix:uid:1'"), web),
    ] {
        cluster.ok(&apply(before, web)?)?;
        let unchanged = cluster.ok("export")?;
        cluster.refused(&apply(after, web)?, refusal)?;
        assert_eq!(cluster.ok("export")?, unchanged);
    }
    cluster.ok(&format!("{} -changeFirstIdentity", apply(web, web)?))?;

    // No process gets another first identity from `old` if both entries move together, or if `old` matches fewer.
    let moved = ("host", "'unix:uid:3'");
    cluster.ok(&apply(moved, moved)?)?;
    cluster.ok(&apply(web, web)?)?;
    cluster.ok(&apply(narrower, web)?)?;
    cluster.refused(&apply(web, web)?, refusal)?;

    // One process can have the user of one entry and the group of the other, but not two users.
    let other_user = ("host", "'unix:uid:2'");
    cluster.ok(&apply(other_user, web)?)?;
    cluster.refused(&apply(("host", "'unix:gid:1'"), web)?, refusal)?;

    // No file declares this entry.
    cluster.ok(
        "entry create -entryID loose -parentID spiffe://example.org/host -spiffeID spiffe://example.org/loose -selector unix:uid:4",
    )?;
    let onto_loose = apply(("host", "'unix:uid:4'"), web)?;
    cluster.refused(&onto_loose, "receives entry loose first")?;
    Ok(())
}

#[test]
fn export_then_apply_keeps_the_order_across_sets() -> anyhow::Result<()> {
    let (old, new) = (start(1, "")?, start(1, "")?);
    let apply =
        |cluster: &Cluster, text: &str| cluster.ok(&format!("apply {} -yes", file(cluster, text)?));
    let without_set = |name: &str| {
        old.register(&format!(
            "-entryID {name} -parentID @/host -spiffeID @/{name}"
        ))
    };
    without_set("z")?;
    apply(&old, &set("b", &["xx", "x"]))?;
    apply(&old, &set("a", &["w"]))?;
    without_set("v")?;
    apply(&old, &set("b", &["u"]))?;
    // A set with a department is otherwise applied before all others.
    apply(&old, &(set("c", &["pay/t"]) + "departments: [{name: pay}]"))?;
    apply(&old, &set("a", &["pay/s"]))?;

    let exported = old.ok("export")?;
    // What an interrupted run leaves.
    apply(
        &new,
        &exported
            .split_inclusive("---\n")
            .take(2)
            .collect::<String>(),
    )?;
    let said = apply(&new, &exported)?;

    ensure!(said.contains("not atomic"), "{said}");
    let names = exported
        .lines()
        .filter_map(|line| line.strip_prefix("  - name: "));
    let order = ["z", "xx", "x", "w", "v", "u", "pay", "pay.t", "pay.s"];
    ensure!(names.eq(order), "{exported}");
    assert_eq!(new.ok("export")?, exported);
    Ok(())
}

#[test]
fn apply_of_a_set_in_several_files_is_one_step() -> anyhow::Result<()> {
    let cluster = start(1, "")?;
    let folder = cluster.dir().join("sets");
    std::fs::create_dir(&folder)?;
    for (name, text) in [
        ("1.yaml", set("b", &["one"]) + &set("a", &["two"])),
        ("2.yaml", set("b", &["three"])),
    ] {
        std::fs::write(folder.join(name), text)?;
    }

    let said = cluster.ok(&format!("apply {} -yes", folder.display()))?;

    ensure!(!said.contains("not atomic"), "{said}");
    let exported = cluster.ok("export")?;
    let sets = exported.lines().filter(|line| line.starts_with("set: "));
    ensure!(sets.eq(["set: b", "set: a"]), "{exported}");
    Ok(())
}

#[test]
fn apply_of_several_commands_can_be_repeated() -> anyhow::Result<()> {
    let cluster = start(1, "")?;
    let entries = |count: usize| {
        let numbers: Vec<_> = (0..count).collect();
        let item = "name: e${each}\n    spiffe_id: /e${each}\n    parent_id: /host\n    selectors: ['unix:uid:${each}']";
        file(
            &cluster,
            &format!("set: many\nentries:\n  - for_each: {numbers:?}\n    {item}\n"),
        )
    };
    // What an interrupted run leaves.
    cluster.ok(&format!("apply {} -yes", entries(700)?))?;

    cluster.ok(&format!("apply {} -yes", entries(3_000)?))?;
    ensure!(cluster.value("entry count")?["count"] == 3_000);
    cluster.ok(&format!("apply {} -yes -prune", entries(1)?))?;
    ensure!(cluster.value("entry count")?["count"] == 1);
    Ok(())
}

#[test]
fn apply_by_an_editor_stays_in_its_department() -> anyhow::Result<()> {
    let issuer = Issuer::start()?;
    let cluster = start(1, &issuer.config(&["editor", "viewer"]))?;
    let set = |set: &str, name: &str, path: &str| {
        let item = format!(
            "{{name: {name}, spiffe_id: {path}/web, parent_id: {path}/host, selectors: ['unix:uid:1']}}"
        );
        file(&cluster, &format!("set: {set}\nentries:\n  - {item}\n"))
    };
    cluster.ok("department create a")?;
    cluster.ok("department create secret")?;
    cluster.ok(&format!(
        "apply {} -yes",
        set("secret", "theirs", "/secret")?
    ))?;
    let before = entry(&cluster, "theirs")?;
    let editor = issuer.job(&cluster, "editor", "editor -department a")?;
    let viewer = issuer.job(&cluster, "viewer", "viewer -department a")?;

    for (name, id, path) in [
        ("a", "a.new", "/secret"),
        ("a", "a.new", "/free"),
        ("secret", "a.new", "/a"),
        ("a", "theirs", "/a"),
    ] {
        let output = editor.run(&format!(
            "apply {} -yes -adopt -prune",
            set(name, id, path)?
        ))?;
        let said = text(&output);
        ensure!(
            output.status.code() == Some(1),
            "{name} {id} {path}: {said}"
        );
        ensure!(path == "/secret" || !said.contains("/secret/"), "{said}");
    }
    let own = set("a.web", "a.own", "/a")?;
    let plan = viewer.run(&format!("plan {own}"))?;
    ensure!(plan.status.code() == Some(2), "{}", text(&plan));
    ensure!(viewer.run(&format!("apply {own} -yes"))?.status.code() == Some(1));
    editor.ok(&format!("apply {own} -yes"))?;

    ensure!(entry(&cluster, "theirs")? == before && cluster.value("entry count")?["count"] == 2);
    let exported = editor.ok("export")?;
    ensure!(
        exported.contains("/a/web") && !exported.contains("secret"),
        "{exported}"
    );
    let escalation = file(
        &cluster,
        "set: a\nrole_bindings:\n  - {role: administrator, subject: 'job:editor', department: a}\n",
    )?;
    ensure!(
        editor
            .run(&format!("apply {escalation} -yes"))?
            .status
            .code()
            == Some(1)
    );
    Ok(())
}

#[tokio::test]
async fn plan_with_foreign_parent_counts_no_agents() -> anyhow::Result<()> {
    let issuer = Issuer::start()?;
    let cluster = start(1, &issuer.config(&["viewer"]))?;
    cluster.ok("department create a")?;
    cluster.register("-parentID @/a/host -spiffeID @/secret")?;
    let token = cluster.join_token("@/a/host")?;
    Agent::attest(&cluster.nodes()[0].api, &cluster.trust()?, &token, None).await?;
    let viewer = issuer.job(&cluster, "viewer", "viewer -department a")?;

    for (parent, counts) in [("/a/host", true), ("/secret", false)] {
        let item = format!(
            "{{name: a.x, spiffe_id: /a/x, parent_id: {parent}, selectors: ['unix:uid:1']}}"
        );
        let path = file(&cluster, &format!("set: a\nentries:\n  - {item}\n"))?;
        let plan = text(&viewer.run(&format!("plan {path}"))?);
        ensure!(plan.contains("1 agent") == counts, "{plan}");
        assert_eq!(plan.matches("only your departments").count(), 1, "{plan}");
    }
    viewer.says("swarm list", "only your departments")?;
    Ok(())
}

#[test]
fn apply_prune_of_swarm_records_its_revocation() -> anyhow::Result<()> {
    let cluster = start(1, "")?;
    let path = file(
        &cluster,
        "set: s\nswarms:\n  - {name: old, kinds: [x509]}\n",
    )?;
    cluster.ok(&format!("apply {path} -yes"))?;
    let folder = cluster.dir().join("agents");
    cluster.ok(&format!(
        "swarm mint old -task t -write {}",
        folder.display()
    ))?;

    file(
        &cluster,
        "set: s\nswarms:\n  - {name: new, kinds: [x509]}\n",
    )?;
    cluster.ok(&format!("apply {path} -yes -prune"))?;

    let events = cluster.ok("audit search -log admin -output json")?;
    ensure!(events.contains("swarm_revoked"), "{events}");
    Ok(())
}

/// A set with an entry for each of these paths.
fn set(name: &str, paths: &[&str]) -> String {
    let entry = |path: &&str| {
        format!(
            "- {{name: {}, spiffe_id: /{path}, parent_id: /host, selectors: ['unix:uid:1']}}\n",
            path.replace('/', ".")
        )
    };
    format!(
        "---\nset: {name}\nentries:\n{}",
        paths.iter().map(entry).collect::<String>()
    )
}

#[test]
fn apply_changes_across_sets_work_and_undeclared_sets_are_named() -> anyhow::Result<()> {
    let cluster = start(1, "")?;
    let base = "---\nset: base\ndepartments: [{name: pay}]\n";
    let path = file(
        &cluster,
        &[
            set("a", &["one"]),
            set("b", &["moved"]),
            base.into(),
            set("pay", &["pay/api"]),
        ]
        .concat(),
    )?;
    cluster.says(&format!("apply {path} -yes"), "no agent has the ID /host")?;
    file(
        &cluster,
        &[
            set("a", &["one", "moved", "two"]),
            set("b", &["new"]),
            set("base", &[]),
            set("pay", &[]),
        ]
        .concat(),
    )?;
    cluster.ok(&format!("apply {path} -yes -prune -adopt"))?;
    cluster.says("department list", "no departments")?;

    file(&cluster, &set("a", &["one", "moved", "two"]))?;
    cluster.says(&format!("plan {path} -prune"), "stay in force: b;")?;
    cluster.ok(&format!("plan {path} -owns a*"))?;
    assert_eq!(
        cluster.run(&format!("plan {path} -owns *"))?.status.code(),
        Some(2)
    );
    cluster.refused(&format!("apply {path} -yes -pruneSet a"), "declares it")?;
    cluster.says("apply -yes -pruneSet b", "1 deleted")?;
    cluster.ok(&format!("plan {path} -owns *"))?;
    cluster
        .says("entry delete -entryID one", "set a owns entry one")
        .map(drop)
}

#[test]
fn apply_export_of_an_editor_adopts_what_the_editor_may() -> anyhow::Result<()> {
    let issuer = Issuer::start()?;
    let cluster = start(1, &issuer.config(&["a"]))?;
    cluster.ok("department create a -maxTokenTTL 1h")?;
    let editor = issuer.job(&cluster, "a", "editor -department a")?;
    editor.register("-parentID @/a/host -spiffeID @/a/web")?;
    let path = file(&cluster, &editor.ok("export")?)?;
    editor.says(&format!("apply {path} -adopt -yes"), "1 adopted")?;
    editor.ok(&format!("plan {path} -adopt -prune")).map(drop)
}

#[test]
fn plan_offline_warns_of_slips_and_refuses_a_broken_link() -> anyhow::Result<()> {
    let laptop = super::Laptop(tempfile::tempdir()?);
    let (folder, entry) = (
        laptop.0.path(),
        "entries:\n- name: t\n  spiffe_id: /t\n  parent_id: /host\n  selectors:",
    );
    let plan = format!("plan -offline {}", folder.display());
    for (objects, warning) in [
        (
            format!("{entry}\n  - k8s:ns:prod\n    - k8s:sa:web"),
            "two selectors in one",
        ),
        (
            format!("{entry} k8s:ns:prod, k8s:sa:web"),
            "two selectors in one",
        ),
        (format!("{entry} k9s:ns:prod"), "selector type \"k9s\""),
    ] {
        std::fs::write(folder.join("t.yaml"), format!("set: t\n{objects}\n"))?;
        laptop.says(&plan, warning)?;
    }
    for (objects, error) in [
        (
            format!("{entry} k8s:ns:a\n  for_each: [a]\n  for_each: [b]"),
            "for_each: it is there twice",
        ),
        (
            "departments: [{name: a, max_agents: 0}]".to_owned(),
            "max_agents: the lowest limit is 1",
        ),
    ] {
        std::fs::write(folder.join("t.yaml"), format!("set: t\n{objects}\n"))?;
        laptop.refused(&plan, error)?;
    }
    std::os::unix::fs::symlink("missing", folder.join("team"))?;
    laptop.refused(&plan, "broken link").map(drop)
}
