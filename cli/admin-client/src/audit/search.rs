//! `audit search`.

use chancery_api::spire::api::server::bundle::v1::GetBundleRequest;
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;
use chancery_api::spire::api::types::BundleMask;
use chancery_audit_log::LogName;
use chancery_audit_log::read::{Cursor, Filter, Match, Record, Start};
use chancery_base::host_name::{DEPARTMENT, KUBERNETES};
use clap::Args;
use num_bigint::BigUint;

use super::source::{log_name, logs_or_default};
use super::times::Moment;
use super::{Place, hosts, missing_nodes, pretty, words};
use crate::all_contexts::AllContexts;
use crate::error::CliError;
use crate::estate;
use crate::host_names;
use crate::input;
use crate::session::{Session, request};

/// Fields with the SPIFFE ID that an event is about.
const ID_FIELDS: [&str; 2] = ["id", "spiffe_id"];
/// The same for any kind of object.
const NAME_FIELDS: [&str; 4] = ["id", "spiffe_id", "name", "method"];
/// Fields with the caller.
const ACTOR_FIELDS: [&str; 2] = ["actor", "caller"];
/// Fields with the name of a department, or with one of its SPIFFE IDs.
const DEPARTMENT_FIELDS: [&str; 4] = ["department", "id", "spiffe_id", "prefix"];

/// `audit search`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery audit search -spiffeID spiffe://example.org/web -since 2026-01-27 -until 2026-01-27\n  \
    chancery audit search -entry 5fee2e4a-1fe3-4bf3-b4f0-55eaf268c12a -log admin\n  \
    chancery audit search -actor uid:1000 -since 7d -output json\n\n\
    An event must meet all flags. With a flag that names an identity, a credential or an entry, -since also \
    finds SVIDs that were issued earlier and were still valid then. The exit code is 1 if a server did not answer.")]
#[command(mut_arg("all_contexts", |flag| flag.conflicts_with("dirs")))]
pub struct Search {
    /// SPIFFE ID that was issued, registered or attested
    #[arg(long = "spiffeID", value_name = "ID")]
    spiffe_id: Option<String>,
    /// The same for this SPIFFE ID and all below it
    #[arg(long = "spiffeIDPrefix", value_name = "ID")]
    prefix: Option<String>,
    /// What the event is about: the name of a host, a department, a swarm or another object, a path, or a gRPC method
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Changes of this department's objects, and credentials of its SPIFFE IDs; needs a server, also with -dir
    #[arg(long, value_name = "NAME")]
    department: Option<String>,
    /// Serial number of a certificate, decimal or hexadecimal
    #[arg(long, value_name = "NUMBER")]
    serial: Option<String>,
    /// The jti claim of a token
    #[arg(long, value_name = "JTI", allow_hyphen_values = true)]
    jti: Option<String>,
    /// The sub claim of a user for whom agents of a swarm act
    #[arg(long, value_name = "SUB")]
    user: Option<String>,
    /// ID of a registration entry
    #[arg(long, value_name = "ID", alias = "entryID")]
    entry: Option<String>,
    /// Who made the call: a SPIFFE ID, the name of a host, user:PROVIDER:NAME, job:NAME, uid:N on the admin socket, registrar, automatic or anonymous
    #[arg(long, value_name = "ACTOR")]
    actor: Option<String>,
    /// Name of the event, such as attestation_refused, or its words in the console, such as "deleted entry"
    #[arg(long, value_name = "NAME")]
    event: Option<String>,
    /// Earliest time: 2026-01-31T12:00:00Z, a day in UTC like 2026-01-31, or an age like 90m or 7d
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    since: Option<Moment>,
    /// Latest time, in the same forms; a day includes its end
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    until: Option<Moment>,
    /// Searches only this log: admin, issuance, refusals or checkpoints; may be repeated
    #[arg(long = "log", value_name = "LOG", value_parser = log_name)]
    pub(super) logs: Vec<LogName>,
    /// Maximum number of events to show, the oldest first; 0 shows all
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    limit: usize,
    #[command(flatten)]
    pub(super) place: Place,
    #[command(flatten)]
    pub(super) all_contexts: AllContexts,
}

impl Search {
    pub(super) async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let mut filter = self.whole_filter(session).await?;
        // Nodes name the periods that they lack only to a search with a start.
        filter.since.get_or_insert_default();
        let mut reading = self.place.open(session, Cursor::default()).await?;
        let logs = logs_or_default(&self.logs);
        reading.begin(session, logs, Start::Oldest, &filter).await?;
        let limit = if self.limit == 0 {
            usize::MAX
        } else {
            self.limit
        };
        let mut count = 0;
        let mut names = hosts::Names::default();
        while count <= limit {
            let mut records = reading.next(session).await?;
            if records.is_empty() {
                break;
            }
            records.retain(|record| self.shows(record));
            let mut text = String::new();
            for record in records.iter().take(limit - count) {
                if session.is_json() {
                    text.push_str(&record.line());
                } else if reading.is_of_server()
                    && let Some((_, name)) = names.of(session, &pretty::value(record)).await
                {
                    let name = chancery_base::printable(&name);
                    text.extend([
                        pretty::line(record).trim_end(),
                        " host=",
                        name.as_ref(),
                        "\n",
                    ]);
                } else {
                    text.push_str(&pretty::line(record));
                }
            }
            session.out(&text)?;
            count += records.len();
        }
        if count > limit {
            let text =
                format!("more than {limit} events match; use -since, or -limit 0 to see all");
            input::warn(&[text], session.host())?;
        } else if count == 0 {
            session.err("No events match.\n")?;
        }
        missing_nodes::warn(session, &reading, &filter).await?;
        if reading.is_of_server() && !self.all_contexts.is_set {
            self.note_other_clusters(session).await?;
        }
        reading.check_answered()
    }

    async fn note_other_clusters(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        // The events are printed already, so a failure costs only the note.
        let clusters = estate::clusters(session).await.unwrap_or_default();
        let mut names: Vec<_> = clusters
            .into_iter()
            .map(|cluster| cluster.department)
            .collect();
        names.retain(|name| {
            self.department
                .as_ref()
                .is_none_or(|wanted| wanted.trim() == name)
        });
        names.dedup();
        if names.is_empty() {
            return Ok(());
        }
        session.err(&format!(
            "note: these departments have their events in their own clusters: {}; search them with -allContexts\n",
            chancery_base::printable(&names.join(", "))
        ))
    }

    /// The filter of all flags.
    pub(super) async fn whole_filter(
        &self,
        session: &mut Session<'_, '_>,
    ) -> Result<Filter, CliError> {
        let mut filter = self.filter(session.now_unix_s())?;
        for wanted in filter.matches.iter_mut().filter(|_| self.place.is_server()) {
            let is_about = wanted.fields == NAME_FIELDS;
            let Some(name) = wanted.values.first().cloned() else {
                continue;
            };
            if (is_about || wanted.fields == ACTOR_FIELDS) && may_name_host(&name) {
                let id = host_names::agent_id(session, &name).await?;
                let former = hosts::former(session, &name, filter.since).await?;
                wanted.values.extend(former.into_iter().chain(id));
            }
            if is_about && name.starts_with('/') {
                let id = format!("spiffe://{}{name}", trust_domain(session).await?);
                wanted.values.push(id);
            }
        }
        if let Some(name) = &self.department {
            filter
                .matches
                .push(of_department(session, name.trim()).await?);
        }
        Ok(filter)
    }

    pub(super) fn shows(&self, record: &Record) -> bool {
        !record.begins_segment() || self.event.is_some()
    }

    fn filter(&self, now_unix_s: i64) -> Result<Filter, CliError> {
        let mut matches = Vec::new();
        if let Some(serial) = &self.serial {
            let values = serials(serial).ok_or(CliError::Flags(
                "-serial must be a decimal or hexadecimal number",
            ))?;
            let fields = Match::new(&["serial", "credential"], "").fields;
            matches.push(Match {
                fields,
                values,
                is_prefix: false,
            });
        }
        let mut add = |fields: &[&str], value: &Option<String>| {
            matches.extend(
                value
                    .as_deref()
                    .map(|value| Match::new(fields, value.trim())),
            );
        };
        add(&["jti", "credential"], &self.jti);
        add(&["user"], &self.user);
        add(&["entry"], &self.entry);
        add(&ID_FIELDS, &self.spiffe_id);
        add(&NAME_FIELDS, &self.name);
        if let Some(prefix) = &self.prefix {
            matches.push(Match {
                is_prefix: true,
                ..Match::new(&ID_FIELDS, prefix.trim().trim_end_matches(['/', '*']))
            });
        }
        if [&self.spiffe_id, &self.prefix]
            .into_iter()
            .flatten()
            .any(|id| !id.trim().starts_with("spiffe://"))
        {
            return Err(CliError::Flags(
                "a SPIFFE ID begins with spiffe://, like spiffe://example.org/web",
            ));
        }
        let includes_valid = !matches.is_empty();
        if let Some(actor) = self.actor.as_deref().map(str::trim) {
            let actor = actor
                .parse::<u32>()
                .map_or_else(|_| actor.to_owned(), |uid| format!("uid:{uid}"));
            matches.push(match actor.strip_prefix("uid:") {
                // After `sudo`, only the address has the user: `login:UID/pid:PID`.
                Some(uid) => Match {
                    values: vec![actor.clone(), format!("login:{uid}")],
                    is_prefix: true,
                    ..Match::new(&["actor", "caller", "address"], "")
                },
                None => Match::new(&ACTOR_FIELDS, &actor),
            });
        }
        matches.extend(self.event.iter().flat_map(|text| words::matches(text)));
        let since = self.since.map(|since| since.start(now_unix_s));
        let until = self.until.map(|until| until.end(now_unix_s));
        if until.is_some_and(|until| Some(until) < since) {
            return Err(CliError::Flags("-until is before -since"));
        }
        Ok(Filter {
            since,
            until,
            includes_valid,
            matches,
        })
    }
}

fn may_name_host(actor: &str) -> bool {
    actor.starts_with("spiffe://") && !actor.contains("/spire/agent/")
        || actor.starts_with(KUBERNETES)
        || actor.starts_with(DEPARTMENT)
        || !(actor.contains(':')
            || ["registrar", "automatic", "anonymous", "parent", "local"].contains(&actor))
}

/// Matches the events that name a department, or a SPIFFE ID below its prefix.
async fn of_department(session: &mut Session<'_, '_>, name: &str) -> Result<Match, CliError> {
    let department = estate::department(session, name)
        .await
        .map_err(CliError::during(
            "cannot read the department (for a deleted one, use -spiffeIDPrefix)",
        ))?;
    let mut trust_domain = department.trust_domain;
    if trust_domain.is_empty() {
        trust_domain = self::trust_domain(session).await?;
    }
    let prefix = format!("spiffe://{trust_domain}{}", department.prefix);
    Ok(Match {
        fields: DEPARTMENT_FIELDS.map(str::to_owned).into(),
        values: vec![department.name, prefix],
        is_prefix: true,
    })
}

pub(super) async fn trust_domain(session: &mut Session<'_, '_>) -> Result<String, CliError> {
    let output_mask = Some(BundleMask::default());
    let mut client = BundleClient::new(session.channel().await?);
    let call = client.get_bundle(request(GetBundleRequest { output_mask }));
    Ok(session.call(call).await?.trust_domain)
}

/// What a serial number may be in decimal. OpenSSL and browsers show it in hexadecimal.
pub(super) fn serials(text: &str) -> Option<Vec<String>> {
    // `openssl x509 -serial` prints `serial=1234`. With `-text` it is `Serial Number: 12:34` or `4660 (0x1234)`.
    let text = String::from_iter(text.to_lowercase().split_whitespace());
    let digits = text
        .split_once("(0x")
        .map_or(text.as_str(), |(decimal, _)| decimal)
        .trim_start_matches("serial=")
        .trim_start_matches("serialnumber:")
        .trim_start_matches("0x")
        .replace(':', "");
    let in_radix = |radix| BigUint::parse_bytes(digits.as_bytes(), radix).map(|n| n.to_string());
    let values: Vec<_> = [10, 16]
        .into_iter()
        .filter(|_| digits.len() <= 64)
        .filter_map(in_radix)
        .collect();
    (!values.is_empty()).then_some(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serials_each_form_of_openssl_has_the_decimal_number() {
        for text in [
            "4779",
            "serial=12AB\n",
            "0x12ab",
            "12:AB",
            "Serial Number:\n    00:12:\n    ab",
            "Serial Number: 4779 (0x12ab)",
        ] {
            assert!(serials(text).unwrap().contains(&"4779".into()), "{text}");
        }
        assert_eq!(serials("serial="), None);
    }
}
