//! `cluster children` and `cluster retire-child`: downstream clusters and servers.

use chancery_admin_client::error::CliError;
use chancery_admin_client::paint::{Paint, Tone};
use chancery_admin_client::session::{Common, Session, request};
use chancery_admin_client::{output, text};
use chancery_api::chancery::cluster::v1::{
    Child, ListChildrenRequest, RetireChildRequest, RetireChildResponse,
};
use clap::Args;
use serde::Serialize;

use super::pretty::{headings, painted};
use super::report::present;
use super::{client, tree};

/// Characters of an authority ID that are shown; they distinguish it.
const ID_CHARS: usize = 12;
/// Authority IDs in a row.
const IDS_SHOWN: usize = 3;

/// `cluster children`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery cluster children\n  \
    chancery cluster children -output json")]
pub(crate) struct Children {
    #[command(flatten)]
    pub(super) common: Common,
}

/// `cluster retire-child`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery cluster retire-child 5f0f1a52-5d6e-4d7a-9b0a-0d3b1c1e2f30\n  \
    chancery cluster retire-child spiffe://example.org/payments/chancery\n\n\
    Delete its registration entry first, because that still allows the downstream cluster to call.")]
pub(crate) struct RetireChild {
    /// Cluster ID or SPIFFE ID
    #[arg(value_name = "CHILD")]
    child: String,
    #[command(flatten)]
    pub(super) common: Common,
}

#[derive(Debug, Serialize)]
struct ChildReport<'a> {
    spiffe_id: &'a str,
    cluster_id: Option<&'a str>,
    name: Option<&'a str>,
    version: Option<&'a str>,
    ca_count: u32,
    cas: Vec<CaReport<'a>>,
    jwt_key_ids: &'a [String],
    first_seen: Option<i64>,
    last_seen: Option<i64>,
    node_id: Option<&'a str>,
    has_entry: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    standing: &'a str,
    lacks_root: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    reports: Vec<serde_json::Value>,
}

#[derive(Debug, Serialize)]
struct CaReport<'a> {
    subject_key_id: &'a str,
    authority_id: &'a str,
    expires_at: i64,
}

impl<'a> From<&'a Child> for ChildReport<'a> {
    fn from(child: &'a Child) -> Self {
        let cas = child.cas.iter().map(|ca| CaReport {
            subject_key_id: &ca.subject_key_id,
            authority_id: &ca.authority_id,
            expires_at: ca.expires_at,
        });
        ChildReport {
            spiffe_id: &child.spiffe_id,
            cluster_id: present(&child.cluster_id),
            name: present(&child.name),
            version: present(&child.version),
            ca_count: child.ca_count,
            cas: cas.collect(),
            jwt_key_ids: &child.jwt_key_ids,
            first_seen: non_zero(child.first_seen),
            last_seen: non_zero(child.last_seen),
            node_id: present(&child.node_id),
            has_entry: child.has_entry,
            standing: &child.standing,
            lacks_root: child.lacks_root,
            reports: child.reports.iter().map(tree::json).collect(),
        }
    }
}

fn non_zero(unix_s: i64) -> Option<i64> {
    (unix_s != 0).then_some(unix_s)
}

impl Children {
    pub(super) async fn show(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let mut client = client(session).await?;
        let call = client.list_children(request(ListChildrenRequest {}));
        let children = session.call(call).await?.children;
        let text = if session.is_json() {
            let reports = children.iter().map(ChildReport::from);
            output::value_json(&reports.collect::<Vec<_>>())?
        } else if children.is_empty() {
            "No clusters below.\n".to_owned()
        } else {
            let reports = children.iter().map(|child| &child.reports[..]);
            table(&children, session.now_unix_s(), session.paint())
                + &tree::page(reports, session.paint())
        };
        session.out(&text)
    }
}

fn table(children: &[Child], now_unix_s: i64, paint: Paint) -> String {
    let mut rows = vec![headings(&[
        "SPIFFE ID",
        "CLUSTER",
        "NAME",
        "VERSION",
        "CA CERTS",
        "LAST ENDS",
        "AUTHORITIES",
        "JWT KEYS",
        "LAST CONTACT",
        "ENTRY",
    ])];
    let or_none = |text: &str| present(text).unwrap_or("-").to_owned();
    rows.extend(children.iter().map(|child| {
        let ends = child.cas.first().map(|ca| ca.expires_at);
        vec![
            child.spiffe_id.clone(),
            or_none(&child.cluster_id),
            or_none(&child.name),
            or_none(&child.version),
            child.ca_count.to_string(),
            ends.map_or("-".to_owned(), |at| text::relative(at, now_unix_s)),
            or_none(&authorities(child)),
            child.jwt_key_ids.len().to_string(),
            contact(child, now_unix_s),
            if child.has_entry {
                chancery_admin_client::text::or(&child.standing, "yes")
            } else {
                "deleted".to_owned()
            },
        ]
    }));
    painted(&rows, paint, |row, column| {
        (column == 9 && !children[row].has_entry).then_some(Tone::Doubtful)
    })
}

fn authorities(child: &Child) -> String {
    let ids = child.cas.iter().take(IDS_SHOWN);
    let ids = ids.map(|ca| ca.subject_key_id.chars().take(ID_CHARS).collect());
    let mut ids: Vec<String> = ids.collect();
    let more = usize::try_from(child.ca_count)
        .unwrap_or(0)
        .saturating_sub(ids.len());
    if more > 0 {
        ids.push(format!("and {more} more"));
    }
    ids.join(" ")
}

fn contact(child: &Child, now_unix_s: i64) -> String {
    match (child.last_seen, &*child.node_id) {
        (0, _) => "-".to_owned(),
        (at, "") => text::relative(at.min(now_unix_s - 1), now_unix_s),
        (at, node) => {
            let ago = text::relative(at.min(now_unix_s - 1), now_unix_s);
            format!("{ago}, node {node}")
        }
    }
}

impl RetireChild {
    pub(super) async fn retire(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let mut client = client(session).await?;
        let child = self.child.clone();
        let call = client.retire_child(request(RetireChildRequest { child }));
        let retired = session.call(call).await?;
        if session.is_json() {
            let value = serde_json::json!({
                "spiffe_id": retired.spiffe_id,
                "cluster_id": present(&retired.cluster_id),
                "jwt_key_ids": retired.jwt_key_ids,
                "ca_until": non_zero(retired.ca_until),
                "authority_ids": retired.authority_ids,
            });
            return session.out(&output::value_json(&value)?);
        }
        session.out(&retired_text(&retired, session.now_unix_s()))
    }
}

fn retired_text(retired: &RetireChildResponse, now_unix_s: i64) -> String {
    let keys = text::count(retired.jwt_key_ids.len(), "JWT key", "JWT keys");
    let what = match retired.cluster_id.as_str() {
        "" => retired.spiffe_id.clone(),
        id => format!(
            "The cluster {} of {}",
            chancery_base::printable(id),
            retired.spiffe_id
        ),
    };
    let mut text = format!("{what} is retired; {keys} left the trust bundle.\n");
    if retired.ca_until != 0 {
        let (left, date) = (
            text::relative(retired.ca_until, now_unix_s),
            text::date(retired.ca_until),
        );
        text.push_str(&format!(
            "It can still sign certificates: the last CA certificate that it holds ends {left} ({date}).\n\
             To end that now, run `chancery rotate -compromised -kind x509` at the topmost cluster. It was signed by: {}\n",
            retired.authority_ids.join(", ")
        ));
    }
    text
}
