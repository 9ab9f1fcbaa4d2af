//! Departments as text.

use std::time::Duration;

use chancery_admin_client::paint::Paint;
use chancery_admin_client::text;
use chancery_api::chancery::department::v1::{Department, ListDepartmentsResponse};
use chancery_base::duration::format_duration;

use super::ESTATE;
use crate::verbs::cluster::tree;

/// One department, with its use beside each quota, and its clusters.
pub(super) fn department(department: &Department, paint: Paint) -> String {
    let limits = department.limits.clone().unwrap_or_default();
    let list = |items: &[String], otherwise| text::or(&items.join(", "), otherwise);
    let federation = limits.federates_with.iter().map(|name| match &**name {
        ESTATE => "the whole estate".to_owned(),
        name => name.to_owned(),
    });
    let mut fields = vec![
        ("Name", department.name.clone()),
        match &*department.trust_domain {
            "" => ("Prefix", department.prefix.clone()),
            name => ("Trust domain", format!("{name} (isolated)")),
        },
        ("State", state(department).to_owned()),
        ("DNS suffixes", list(&limits.dns_suffixes, "none")),
        ("Other parents", list(&limits.allowed_parents, "none")),
        (
            "Federates with",
            list(&federation.collect::<Vec<_>>(), "none"),
        ),
        (
            "Longest TTL",
            format_duration(Duration::from_secs(limits.max_ttl.into())),
        ),
    ];
    let [mut entries, mut agents, mut signatures] = quotas(department);
    signatures.push_str(" per second per server");
    match &department.usage {
        Some(usage) => {
            let tokens = usize::try_from(usage.join_tokens).unwrap_or(usize::MAX);
            if tokens > 0 {
                agents += &format!(
                    ", including {}",
                    text::count(tokens, "unused join token", "unused join tokens")
                );
            }
            signatures.push_str(", on the server that answered");
        }
        None => {
            for quota in [&mut entries, &mut agents, &mut signatures] {
                quota.insert_str(0, "at most ");
            }
        }
    }
    fields.extend([
        ("Entries", entries),
        ("Agents", agents),
        ("Signatures", signatures),
    ]);

    fields.extend(chancery_admin_client::estate::policy_fields(&limits));
    let clusters = department.usage.iter().map(|usage| &usage.clusters[..]);
    text::fields(&fields, paint) + &tree::page(clusters, paint)
}

/// A table of the departments, and the department that this cluster belongs to.
pub(super) fn list(list: &ListDepartmentsResponse, paint: Paint) -> String {
    let rows = list.departments.iter().map(|department| {
        let ids = match &*department.trust_domain {
            "" => department.prefix.clone(),
            name => format!("spiffe://{name}"),
        };
        let clusters = department
            .usage
            .as_ref()
            .map_or(0, |usage| usage.clusters.len());
        let mut row = vec![department.name.clone(), ids, state(department).to_owned()];
        row.extend(quotas(department));
        row.push(clusters.to_string());
        row
    });
    let headings = [
        "NAME",
        "SPIFFE IDS",
        "STATE",
        "ENTRIES",
        "AGENTS",
        "SIGNATURES/S PER SERVER",
        "CLUSTERS",
    ];
    let mut page = match list.departments.is_empty() {
        true => "There are no departments.\n".to_owned(),
        false => text::headed_table(&headings, rows, paint),
    };
    if let Some(own) = &list.own {
        page.push_str("\nThis cluster belongs to a department of its parent:\n");
        page.push_str(&department(own, paint));
    }
    page
}

fn state(department: &Department) -> &'static str {
    if department.suspended {
        "suspended"
    } else {
        "active"
    }
}

/// `USE of QUOTA` for entries, agents and signatures; only the quota if the use is unknown.
fn quotas(department: &Department) -> [String; 3] {
    let limits = department.limits.clone().unwrap_or_default();
    let usage = department.usage.as_ref();
    [
        (usage.map(|usage| usage.entries), limits.max_entries),
        (
            usage.map(|usage| usage.agents.saturating_add(usage.join_tokens)),
            limits.max_agents,
        ),
        (
            usage.map(|usage| usage.signatures_per_second),
            limits.max_signatures_per_second,
        ),
    ]
    .map(|(used, quota)| match used {
        Some(used) => format!("{used} of {quota}"),
        None => quota.to_string(),
    })
}
