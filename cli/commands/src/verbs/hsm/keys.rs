//! `hsm keys` and `hsm adopt`. They call a server, since only the replicated state shows what a key
//! belongs to.

use chancery_admin_client::channel::Channel;
use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::session::{ANSWER_BYTES_MAX, Common, Session, request};
use chancery_admin_client::{output, text};
use chancery_api::chancery::keys::v1::keys_client::KeysClient;
use chancery_api::chancery::keys::v1::{
    AdoptRequest, Key, ListRequest, ListResponse, Owner, SweepRequest,
};
use chancery_base::printable;
use clap::Args;
use serde_json::json;

/// Most keys that one call destroys.
const SWEPT_MAX: usize = 1_000;

/// `hsm keys`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
        chancery hsm keys\n  \
        chancery hsm keys -sweep -dryRun\n  \
        chancery hsm keys -sweep -yes")]
pub(crate) struct Keys {
    /// Lists only orphans: keys of this cluster that no authority uses
    #[arg(long)]
    sweep: bool,
    /// With -sweep: destroys the orphans permanently
    #[arg(long, requires = "sweep")]
    yes: bool,
    #[command(flatten)]
    common: Common,
}

/// `hsm adopt`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
        chancery hsm adopt -dryRun\n  \
        chancery hsm adopt -yes\n\n\
    Run it after a restore or recovery, when no server of the former cluster runs any more. Otherwise `hsm keys \
    -sweep -yes` could destroy keys that the former cluster still uses.")]
pub(crate) struct Adopt {
    /// Adopts the keys; without -yes the command only compares them
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    common: Common,
}

async fn client(session: &Session<'_, '_>) -> Result<KeysClient<Channel>, CliError> {
    let client = KeysClient::new(session.channel().await?);
    Ok(client.max_decoding_message_size(ANSWER_BYTES_MAX))
}

impl Keys {
    pub(super) fn run(&self, host: &mut Host<'_>) -> Result<(), CliError> {
        Session::run_on_one_node(&self.common, host, async |session| {
            let mut client = client(session).await?;
            let list = client.list(request(ListRequest {}));
            let list = session.call(list).await?;
            if !self.sweep {
                return print_list(&list, session);
            }
            let of = |owner| {
                let keys = list.keys.iter().filter(move |key| key.owner() == owner);
                keys.take(SWEPT_MAX).cloned().collect::<Vec<Key>>()
            };
            let orphans = of(Owner::Orphan);
            if !self.yes || orphans.is_empty() {
                return print_orphans(&orphans, &of(Owner::PastEpoch), session);
            }
            let sweep = client.sweep(request(SweepRequest {
                keys: orphans.clone(),
            }));
            let results = session.call(sweep).await?.results;
            let kept: Vec<_> = results
                .into_iter()
                .map(|swept| swept.kept_because)
                .collect();
            print_swept(&orphans, &kept, session)
        })
    }
}

impl Adopt {
    pub(super) fn run(&self, host: &mut Host<'_>) -> Result<(), CliError> {
        Session::run_on_one_node(&self.common, host, async |session| {
            let mut client = client(session).await?;
            let list = client.list(request(ListRequest {}));
            let cluster_ids = session.call(list).await?.not_adopted;
            if cluster_ids.is_empty() {
                let said = "Nothing to adopt: every key that is needed was made under this cluster's id, or adopted.\n";
                return print(session, json!({"adopted": [], "matched": []}), said);
            }
            let adopt = client.adopt(request(AdoptRequest {
                cluster_ids: cluster_ids.clone(),
                dry_run: !self.yes,
            }));
            let matched = session.call(adopt).await?.matched;
            let adopted: &[String] = if self.yes { &cluster_ids } else { &[] };
            let matching: Vec<_> = matched.iter().map(json_of).collect();
            let value = json!({"adopted": adopted, "matched": matching});
            let ids = cluster_ids.join(", ");
            let found = text::count(matched.len(), "key", "keys");
            let mut said = format!("As the log has them: {found}\n");
            said.push_str(&table(&matched));
            said.push_str(&if self.yes {
                format!("Adopted the keys of {ids}.\n")
            } else {
                format!(
                    "Would adopt the keys of {ids}. If nothing of that cluster runs any more, repeat with -yes.\n"
                )
            });
            print(session, value, &said)
        })
    }
}

fn print(
    session: &mut Session<'_, '_>,
    value: serde_json::Value,
    said: &str,
) -> Result<(), CliError> {
    if session.is_json() {
        return session.out(&output::value_json(&value)?);
    }
    session.out(said)
}

fn print_list(list: &ListResponse, session: &mut Session<'_, '_>) -> Result<(), CliError> {
    let value = json!({
        "backend": list.backend,
        "cluster_id": list.cluster_id,
        "keys": list.keys.iter().map(json_of).collect::<Vec<_>>(),
        "missing": list.missing.iter().map(json_of).collect::<Vec<_>>(),
        "not_adopted": list.not_adopted,
        "token_serials": list.token_serials,
    });
    let place = match list.token_serials.as_slice() {
        [] => list.backend.clone(),
        serials => format!("{}, token {}", list.backend, serials.join(", ")),
    };
    let mut said = format!("Keys    : {place}\nCluster : {}\n\n", list.cluster_id);
    said.push_str(&table(&list.keys));
    for authority in &list.missing {
        said.push_str(&format!(
            "Missing: the key of {}, {}\n",
            authority_of(authority),
            printable(&authority.label)
        ));
    }
    let orphans = list.keys.iter().filter(|k| k.owner() == Owner::Orphan);
    match orphans.count() {
        0 => {}
        orphans => said.push_str(&format!(
            "{}: `chancery hsm keys -sweep -yes` destroys {}.\n",
            text::count(orphans, "orphan", "orphans"),
            if orphans == 1 { "it" } else { "them" }
        )),
    }
    if !list.not_adopted.is_empty() {
        said.push_str("This cluster was restored or recovered: see `chancery hsm adopt`.\n");
    }
    print(session, value, &said)
}

/// Prints the keys that a sweep would destroy. Keys from before a restore may be orphans too, which
/// is known only after they are adopted.
fn print_orphans(
    orphans: &[Key],
    not_adopted: &[Key],
    session: &mut Session<'_, '_>,
) -> Result<(), CliError> {
    let said = if !orphans.is_empty() {
        format!(
            "{}Would destroy {} for good; repeat with -yes.\n",
            table(orphans),
            text::count(orphans.len(), "key", "keys")
        )
    } else if !not_adopted.is_empty() {
        format!(
            "{}These keys were made before this cluster was restored or recovered, and the cluster before it may still \
             use them. If none of its nodes runs any more, run `chancery hsm adopt -yes` and then repeat this command.\n",
            table(not_adopted)
        )
    } else {
        "No orphans: every key of this cluster's belongs to an authority, or is being made.\n"
            .to_owned()
    };
    let json = |keys: &[Key]| keys.iter().map(json_of).collect::<Vec<_>>();
    let value = json!({
        "destroyed": [],
        "not_adopted": json(not_adopted),
        "orphans": json(orphans),
    });
    print(session, value, &said)
}

/// Prints the result of a sweep.
fn print_swept(
    orphans: &[Key],
    kept: &[String],
    session: &mut Session<'_, '_>,
) -> Result<(), CliError> {
    let mut said = String::new();
    let (mut destroyed, mut still_there) = (Vec::new(), Vec::new());
    for (key, why) in orphans.iter().zip(kept) {
        let name = format!("{} {}", hex::encode(&key.id), printable(&key.label));
        if why.is_empty() {
            said.push_str(&format!("Destroyed {name}\n"));
            destroyed.push(json_of(key));
        } else {
            said.push_str(&format!("Kept      {name}: {why}\n"));
            still_there.push(json!({"key": json_of(key), "why": why}));
        }
    }
    let failed = still_there.len();
    let value = json!({"destroyed": destroyed, "kept": still_there});
    print(session, value, &said)?;
    match failed {
        0 => Ok(()),
        kept => Err(CliError::KeysKept { kept }),
    }
}

fn table(keys: &[Key]) -> String {
    if keys.is_empty() {
        return "No keys.\n".into();
    }
    let head = ["ID", "LABEL", "BELONGS TO"].map(str::to_owned).to_vec();
    let row = |key: &Key| vec![hex::encode(&key.id), key.label.clone(), owner_text(key)];
    let rows: Vec<_> = std::iter::once(head).chain(keys.iter().map(row)).collect();
    format!("{}\n", text::table(&rows))
}

fn authority_of(key: &Key) -> String {
    let kind = match key.authority_kind.as_str() {
        "jwt" => "JWT",
        "wit" => "WIT",
        "wag" => "WAG",
        "access" => "access token",
        _ => "X.509",
    };
    format!(
        "{} {kind} authority {}",
        key.authority_status, key.authority_id
    )
}

fn owner_text(key: &Key) -> String {
    let half = match key.owner() {
        // The server looked these up by ID only.
        Owner::Authority | Owner::Intent => "",
        _ if key.whole => "",
        _ => " (not whole)",
    };
    let owner = match key.owner() {
        Owner::Authority => authority_of(key),
        Owner::Intent if key.label.contains("/csr/") => "the signing request".into(),
        Owner::Intent => "a key that is being made".into(),
        Owner::Orphan if key.authority_id.is_empty() => "nothing: an orphan".into(),
        Owner::Orphan => format!("nothing: an orphan of {}", authority_of(key)),
        Owner::PastEpoch => format!("this cluster's former id {}, not adopted", key.cluster_id),
        Owner::Other | Owner::Unspecified => "another cluster".into(),
    };
    format!("{owner}{half}")
}

fn json_of(key: &Key) -> serde_json::Value {
    let owner = match key.owner() {
        Owner::Authority => "authority",
        Owner::Intent => "intent",
        Owner::Orphan => "orphan",
        Owner::PastEpoch => "past_epoch",
        Owner::Other | Owner::Unspecified => "other",
    };
    json!({
        "authority_id": key.authority_id,
        "authority_kind": key.authority_kind,
        "authority_status": key.authority_status,
        "cluster_id": key.cluster_id,
        "id": hex::encode(&key.id),
        "label": key.label,
        "owner": owner,
        "whole": key.whole,
    })
}
