//! The command line with files of more entries than one request holds.

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{Cluster, Options};
use serde_json::{Value, json};

/// Few large entries are written sooner than many small ones.
const COUNT: usize = 600;
const SELECTORS: usize = 36;

#[test]
fn entry_verbs_large_file_is_created_shown_updated_and_deleted() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })?;
    let node = &cluster.nodes()[0];
    let file = cluster.dir().join("list.json").display().to_string();
    let run = |verb: &str, flag: &str, content: &Value| {
        std::fs::write(&file, content.to_string())?;
        let answer = cluster.json(node, &["entry", verb, flag, &file])?;
        let results = answer["results"].as_array().context("results")?;
        let failed = results.iter().find(|result| result["status"]["code"] != 0);
        ensure!(
            results.len() == COUNT && failed.is_none(),
            "{verb}: {failed:?}"
        );
        anyhow::Ok(())
    };
    let ids: Vec<_> = (0..COUNT).map(|at| format!("e{at:03}")).collect();
    let selector = |at: usize| json!({"type": "unix", "value": format!("path:/{at:0200}")});
    let entry = |id: &String| {
        json!({
            "entry_id": id,
            "spiffe_id": format!("spiffe://example.org/{id}"),
            "parent_id": "spiffe://example.org/node",
            "selectors": (0..SELECTORS).map(selector).collect::<Vec<_>>(),
        })
    };
    let entries: Vec<_> = ids.iter().rev().map(entry).collect();
    run("create", "-data", &json!({ "entries": entries }))?;

    let shown = cluster.json(node, &["entry", "show"])?;
    let entries = shown["entries"].as_array().context("entries")?;
    ensure!(entries.iter().map(|entry| &entry["id"]).eq(&ids));

    run("update", "-data", &shown)?;
    run("delete", "-file", &json!({ "ids": ids }))?;
    ensure!(cluster.json(node, &["entry", "count"])?["count"] == 0);
    Ok(())
}
