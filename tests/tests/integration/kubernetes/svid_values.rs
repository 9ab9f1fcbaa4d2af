//! Custom resources set only the claims, subject fields and IP addresses that their registrar allows.

use anyhow::ensure;
use chancery_tests::cluster::{LIMIT, Node, each_page, eventually};
use serde_json::json;

use super::api_server::ApiServer;
use super::{pod, registrar, rule, start, until_patch};

/// Waits until there are two entries, each with exactly these values.
async fn until_values(node: &Node, expected: &[&str]) -> anyhow::Result<()> {
    eventually(&format!("{expected:?}"), LIMIT, || async {
        let mut entries = Vec::new();
        each_page(node, |page| entries.extend(page)).await?;
        let found = Vec::from_iter(entries.into_iter().map(|entry| {
            let values = entry.svid_values.unwrap_or_default();
            [values.claims, values.subject, values.ip_addresses].concat()
        }));
        ensure!(found == [expected, expected], "{found:?}");
        Ok(Some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registrar_gives_all_pods_of_an_id_only_allowed_values() -> anyhow::Result<()> {
    let api = ApiServer::start().await?;
    let allowance = "allowed_claims = ['groups=shop-*']\nallowed_subject_fields = ['OU=shop']\n";
    let cluster = start(1, &(registrar(&api, "a") + allowance))?;
    let node = &cluster.nodes()[0];
    let declare = |event, group: &str, addresses: &[&str]| {
        let mut rule = rule("agent", "");
        let spec = &mut rule["spec"];
        spec["spiffeIDTemplate"] = "spiffe://example.org/web".into();
        spec["claims"] = json!({ "groups": group });
        spec["subject"] = json!(["OU=shop"]);
        spec["ipAddresses"] = json!(addresses);
        api.send("clusterspiffeids", event, rule);
    };
    api.send("pods", "ADDED", pod(&api, "second"));
    declare("ADDED", "shop-a", &[]);
    until_values(node, &["groups=shop-a", "OU=shop"]).await?;
    declare("MODIFIED", "shop-b", &[]);
    until_values(node, &["groups=shop-b", "OU=shop"]).await?;

    declare("MODIFIED", "shop-b", &["10.0.0.1"]);
    until_patch(&api, "rule/status", "allowed_ip_ranges").await?;
    until_values(node, &["groups=shop-b", "OU=shop"]).await?;
    // The claim that is no longer declared goes, although the new one is refused.
    declare("MODIFIED", "admins", &[]);
    until_patch(&api, "rule/status", "allowed_claims").await?;
    until_values(node, &["OU=shop"]).await
}
