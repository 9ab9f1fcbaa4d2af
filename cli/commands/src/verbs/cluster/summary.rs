//! `status`: the short form of `cluster status`.

use std::collections::BTreeSet;

use chancery_admin_client::session::{Session, request};
use chancery_admin_client::{CliError, Host, all_contexts, backups, output, text};
use chancery_api::chancery::cluster::v1::StatusResponse;
use chancery_api::chancery::host::v1::CountHostsRequest;
use chancery_api::chancery::host::v1::hosts_client::HostsClient;
use chancery_conditions::catalogue::consensus::RECOVERY_KEY_ON_SERVER;
use serde::Serialize;
use tonic::Code;

use super::report::Report;
use super::{Status, client, conditions, get_status, problem};

const NO_SERVER: &str = "On a server, see why it does not run:  systemctl status chancery\n\
    To call a cluster over the network:    chancery help context add\n\
    To try a cluster on this machine:      chancery dev";

const NO_ROLE: &str =
    "The cluster answers. To see its health, you need a role in all departments.\n";

/// The JSON object: that of `cluster status`, and three more fields. `None` is unknown.
#[derive(Serialize)]
struct Summary<'a> {
    healthy: Option<bool>,
    hosts: Option<u64>,
    entries: Option<u64>,
    #[serde(flatten)]
    report: Option<Report<'a>>,
}

impl Status {
    pub(crate) fn run_short(self, host: &mut Host<'_>) -> Result<(), CliError> {
        if self.verbose {
            return self.run_long(host);
        }
        if self.all_contexts.is_set {
            return all_contexts::run(self.common.output, host, async |session| {
                self.summarise(session).await
            });
        }
        Session::run(&self.common, host, async |session| {
            self.summarise(session).await
        })
        .map_err(|error| match error {
            CliError::Unreachable { .. } => CliError::Message(format!("{error}\n{NO_SERVER}")),
            error => error,
        })
    }

    async fn summarise(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let mut client = client(session).await?;
        let (status, counts) = match get_status(session, &mut client).await {
            // Counting waits for a quorum, which would delay the report of an outage.
            Ok(status) if may_lack_quorum(&status) => (Some(status), None),
            Ok(status) => (Some(status), count(session).await.ok()),
            // A member of one department may still count its own objects.
            Err(CliError::Refused(refusal))
                if refusal.code() == Code::PermissionDenied && !self.check =>
            {
                let counts = count(session).await.or(Err(CliError::Refused(refusal)))?;
                (None, Some(counts))
            }
            Err(error) => return Err(error),
        };
        let status = status.as_ref();
        let (hosts, entries) = counts.unzip();
        let page = match session.is_json() {
            true => output::value_json(&Summary {
                healthy: status.map(conditions::is_well),
                hosts,
                entries,
                report: status.map(Report::from),
            })?,
            false => page(session, status, counts),
        };
        session.out(&page)?;
        match status.and_then(problem).filter(|_| self.check) {
            Some(problem) => Err(CliError::Message(problem)),
            None => Ok(()),
        }
    }
}

fn may_lack_quorum(status: &StatusResponse) -> bool {
    !status.ready
        || status.members.iter().any(|member| !member.reachable)
        || status.leader.is_none()
        || status.conditions.iter().any(|condition| {
            condition.severity == "critical" && condition.name != RECOVERY_KEY_ON_SERVER.name
        })
}

/// The numbers of hosts and of entries.
async fn count(session: &mut Session<'_, '_>) -> Result<(u64, u64), CliError> {
    let mut client = HostsClient::new(session.channel().await?);
    let counts = session
        .call(client.count_hosts(request(CountHostsRequest {})))
        .await?;
    Ok((counts.hosts, counts.entries))
}

fn page(
    session: &Session<'_, '_>,
    status: Option<&StatusResponse>,
    counts: Option<(u64, u64)>,
) -> String {
    let (now, paint) = (session.now_unix_s(), session.paint());
    let mut fields = status.map(|status| facts(status, now)).unwrap_or_default();
    fields.extend(status.map(|status| ("Last backup", backups::line(status, now))));
    let keys = status.map_or(0, |status| status.hsm_keys_without_backup);
    fields.extend((keys > 0).then(|| {
        let keys = text::count(keys as usize, "CA key", "CA keys");
        let line = format!("none confirmed for {keys} (chancery hsm confirm-backup)");
        ("HSM backup", line)
    }));
    let waits = status.iter().flat_map(|status| &status.rotation_waits);
    fields.extend(waits.map(|wait| ("Rotation", chancery_base::printable(wait).into())));
    let actions = status.iter().flat_map(|status| &status.upgrade_actions);
    fields.extend(actions.map(|line| ("Upgrade", chancery_base::printable(line).into())));
    let weak = status.iter().flat_map(|status| &status.weak_defaults);
    fields.extend(weak.map(|line| ("Weak default", chancery_base::printable(line).into())));
    if let Some((hosts, entries)) = counts {
        fields.extend([
            ("Hosts", hosts.to_string()),
            ("Entries", entries.to_string()),
        ]);
    }
    let verdict = status.map_or_else(
        || NO_ROLE.to_owned(),
        |status| conditions::verdict(status, now, paint),
    );
    let next = match status {
        Some(status) if conditions::is_well(status) => String::new(),
        Some(_) => format!("\nDetails: chancery status -verbose{}\n", session.flags()),
        None => format!(
            "Your departments: chancery department list{}\n",
            session.flags()
        ),
    };
    format!("{}\n{verdict}{next}", text::fields(&fields, paint))
}

fn facts(status: &StatusResponse, now_unix_s: i64) -> Vec<(&'static str, String)> {
    let members = || status.members.iter();
    let ready = members()
        .filter(|member| member.reachable && member.not_ready.is_empty())
        .count();
    let leader = match &status.leader {
        Some(id) => format!("node {id} is the leader"),
        None => "there is no leader".to_owned(),
    };
    let places = members().map(|member| match &*member.key_backend {
        "pkcs11" => "in an HSM",
        "disk" => "on disk (a copy of a server's disk has them)",
        "memory" => "in memory (lost when all servers stop)",
        other => other,
    });
    let expiry = (status.authorities.iter())
        .filter(|authority| authority.kind == "x509" && authority.status == "active")
        .map(|authority| authority.expires_at)
        .min();
    let authority = match expiry {
        Some(at) if at < now_unix_s => format!("expired {}", text::relative(at, now_unix_s)),
        Some(at) => format!("expires {}", text::relative(at, now_unix_s)),
        None => "none".to_owned(),
    };
    let mut facts = vec![
        ("Trust domain", status.trust_domain.clone()),
        (
            "Nodes",
            format!("{ready} of {} ready; {leader}", members().len()),
        ),
    ];
    facts.extend(redundancy(status).map(|text| ("Redundancy", text)));
    facts.extend([
        (
            "Version",
            distinct(members().map(|member| &*member.version)),
        ),
        (
            "CA keys",
            distinct(places) + &roots_from_files(status, now_unix_s),
        ),
        ("Active CA", authority),
    ]);
    facts
}

/// `None` if the server is too old to report it.
pub(super) fn redundancy(status: &StatusResponse) -> Option<String> {
    Some(match status.failure_tolerance? {
        0 => "no server may fail".to_owned(),
        count => text::count(count as usize, "server", "servers") + " may fail",
    })
}

/// "In an HSM" alone would hide that a copy of an old key file can still sign.
fn roots_from_files(status: &StatusResponse, now_unix_s: i64) -> String {
    let ids: Vec<_> = status
        .authorities
        .iter()
        .filter(|a| a.kind == "x509" && a.backend == "disk")
        .filter(|a| a.status != "revoked" && now_unix_s < a.expires_at)
        .map(|a| &*a.authority_id)
        .collect();
    let has_hsm = status
        .members
        .iter()
        .any(|member| member.key_backend == "pkcs11");
    match has_hsm && !ids.is_empty() {
        true => format!("; trusted CAs with keys from files: {}", ids.join(", ")),
        false => String::new(),
    }
}

fn distinct<'a>(values: impl Iterator<Item = &'a str>) -> String {
    let known: BTreeSet<_> = values.filter(|value| !value.is_empty()).collect();
    text::or(&Vec::from_iter(known).join(", "), "unknown")
}
