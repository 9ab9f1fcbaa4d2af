//! `audit trace`: from a credential to everything that allowed it.

use aws_lc_rs::digest::{SHA256, digest};
use chancery_audit_log::read::{Cursor, Filter, Match, Start};
use chancery_audit_log::{LogName, Timestamp, fingerprint, join_token_name};
use chancery_base::printable;
use chancery_identity::pem;
use chancery_identity::swarm::{Lineage, ancestors};
use chancery_identity::x509_svid::read_validity;
use clap::Args;
use serde::Serialize;
use serde_json::{Value, json};

use super::pretty::{self, field};
use super::search::serials;
use super::{Place, Reading};
use crate::error::CliError;
use crate::input;
use crate::input::find_token;
use crate::session::Session;
use crate::text::rfc3339;

/// Events of one object that are kept: the first one, and the latest ones.
const HISTORY_MAX: usize = 1_000;

/// `audit trace`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery audit trace svid.0.pem\n  \
    chancery-agent api fetch jwt -audience db | chancery audit trace\n  \
    chancery audit trace -jti 3Zt0vQ8hRkWm1cXy7bN2aA\n\n\
    Only a hash of the certificate or token is sent to the server.")]
pub struct Trace {
    /// A file with a certificate (PEM or DER; the first of a chain) or a token, or the token itself; by
    /// default standard input, because other users of this machine can see a command line
    #[arg(
        value_name = "CERT-OR-TOKEN",
        default_value = "-",
        hide_default_value = true
    )]
    credential: String,
    /// The jti claim of a token, as a tool has logged it, in place of the token
    #[arg(
        long,
        value_name = "JTI",
        allow_hyphen_values = true,
        conflicts_with = "credential"
    )]
    jti: Option<String>,
    #[command(flatten)]
    pub(super) place: Place,
}

/// One step of the chain. Without events, the logs do not have it.
#[derive(Serialize)]
struct Link {
    /// `svid`, `agent`, `attestation`, `join_token`, `platform`, `job`, `entry`, `parent`, `task`, `user`, `swarm` or `authority`.
    link: &'static str,
    name: String,
    /// The values that were in force when the credential was signed.
    #[serde(skip_serializing_if = "Value::is_null")]
    in_force: Value,
    events: Vec<Value>,
}

#[derive(Serialize)]
struct Chain {
    chain: Vec<Link>,
}

impl Trace {
    /// What the event of the credential has.
    fn wanted(&self, session: &mut Session<'_, '_>) -> Result<Match, CliError> {
        if let Some(jti) = &self.jti {
            return Ok(Match::new(&["jti", "credential"], jti.trim()));
        }
        let bytes = match find_token(&self.credential) {
            Some(token) if !std::path::Path::new(&self.credential).exists() => {
                token.as_bytes().to_vec()
            }
            _ => input::file_or_standard_input(&self.credential, session.host())?,
        };
        let fingerprint = fingerprint_of(&bytes).map_err(CliError::Message)?;
        Ok(Match::new(&["fingerprint"], &fingerprint))
    }

    pub(super) async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let wanted = self.wanted(session)?;
        let reading = self.place.open(session, Cursor::default()).await?;
        let mut search = Searcher { session, reading };
        let chain = search.chain(wanted).await?;
        let (Searcher { session, reading }, chain) = (search, Chain { chain });
        session.print_struct(&chain, || chain.chain.iter().map(Link::pretty).collect())?;
        reading.check_answered()
    }
}

/// One step of a trace, for the console.
#[derive(Clone, Debug)]
pub struct TraceStep {
    /// The kind of object, such as `Entry`.
    pub title: String,
    /// Which one.
    pub name: String,
    /// Its values, and what happened to it.
    pub lines: Vec<String>,
}

/// The trace of the credential with this fingerprint, serial number or `jti`.
pub async fn steps(
    session: &mut Session<'_, '_>,
    credential: &str,
) -> Result<Vec<TraceStep>, CliError> {
    let reading = Reading::of_server(session, Cursor::default()).await?;
    let mut wanted = Match::new(&["fingerprint", "serial", "jti", "credential"], credential);
    let numbers = serials(credential).unwrap_or_default().into_iter();
    wanted
        .values
        .extend(numbers.filter(|number| number != credential));
    let chain = Searcher { session, reading }.chain(wanted).await?;
    Ok(chain.iter().map(Link::described).collect())
}

/// The fingerprint of the first certificate or token in a file.
pub(super) fn fingerprint_of(bytes: &[u8]) -> Result<String, String> {
    if read_validity(bytes).is_ok() {
        return Ok(fingerprint(bytes));
    }
    let text = chancery_identity::text::to_utf_8(bytes);
    let text = String::from_utf8_lossy(&text);
    if let Some(token) = find_token(&text).filter(|_| !text.contains("-----")) {
        return Ok(fingerprint(token.as_bytes()));
    }
    match pem::certificates(bytes).as_deref() {
        Ok([first, ..]) => Ok(fingerprint(&first.der)),
        Err(error) if text.contains("-----") => {
            Err(format!("the certificate cannot be read: {error}"))
        }
        _ => Err("the input has neither a certificate (PEM or DER) nor a token".to_owned()),
    }
}

struct Searcher<'s, 'h, 'p> {
    session: &'s mut Session<'h, 'p>,
    reading: Reading,
}

impl Searcher<'_, '_, '_> {
    /// The chain of the credential whose event meets this condition.
    async fn chain(&mut self, wanted: Match) -> Result<Vec<Link>, CliError> {
        let typed = wanted.values.first().map_or("", String::as_str);
        let name = format!("{} {typed}", wanted.fields.join(" or "));
        let events = self.events(LogName::Issuance, vec![wanted], None).await?;
        let Some(svid) = events.first().cloned() else {
            self.reading.check_answered()?;
            super::missing_nodes::warn(self.session, &self.reading, &Filter::default()).await?;
            return Err(CliError::Message(format!(
                "no node has an event for this credential ({name}). Retention has deleted the \
                 event, a node whose log is lost or another cluster signed it, it is a server's own SVID, or it was changed"
            )));
        };
        let mut chain = vec![Link {
            link: "svid",
            name: field(&svid, "id"),
            in_force: Value::Null,
            events,
        }];
        self.add_links(&svid, &mut chain).await?;
        Ok(chain)
    }

    async fn add_links(&mut self, svid: &Value, chain: &mut Vec<Link>) -> Result<(), CliError> {
        let is_of_job = svid["token_subject"].is_string();
        if is_of_job {
            let mut values = svid["claims"].as_object().cloned().unwrap_or_default();
            values.insert("token_id".into(), svid["token_id"].clone());
            let selectors = json!({"selectors": svid["selectors"]});
            let links = [
                ("job", "token_subject", values.into()),
                ("platform", "caller", selectors),
            ];
            chain.extend(links.map(|(link, name, in_force)| Link {
                link,
                name: field(svid, name),
                in_force,
                events: Vec::new(),
            }));
        }
        let agent = match field(svid, "event") {
            _ if is_of_job => String::new(),
            event if event.starts_with("workload_") => field(svid, "caller"),
            event if event == "agent_svid" => field(svid, "id"),
            _ => String::new(),
        };
        if !agent.is_empty() {
            chain.push(self.history("agent", &agent, svid).await?);
            let wanted = vec![
                Match::new(&["id"], &agent),
                Match::new(&["how"], "attested"),
            ];
            let mut events = self
                .events(LogName::Issuance, wanted, time(svid, "time"))
                .await?;
            chain.push(Link {
                link: "attestation",
                name: events
                    .last()
                    .map(|last| field(last, "attestor"))
                    .unwrap_or_default(),
                in_force: Value::Null,
                events: Vec::from_iter(events.pop()),
            });
        }
        if let Some((_, token)) = agent.split_once("/spire/agent/join_token/") {
            let name = join_token_name(digest(&SHA256, token.as_bytes()).as_ref());
            let link = self.history("join_token", &name, svid).await?;
            chain.push(Link {
                in_force: Value::Null,
                ..link
            });
        }
        if svid["event"] == "swarm_credential" {
            self.add_lineage(svid, chain).await?;
        }
        for object in ["entry", "swarm", "authority"] {
            let name = field(svid, object);
            if !name.is_empty() {
                chain.push(self.history(object, &name, svid).await?);
            }
        }
        Ok(())
    }

    /// The agent of a swarm, its parents, its task and its user, each with the event in which it began.
    async fn add_lineage(&mut self, svid: &Value, chain: &mut Vec<Link>) -> Result<(), CliError> {
        let (id, task) = (field(svid, "id"), field(svid, "task"));
        let lineage = id
            .rsplit_once(&format!("/{task}/"))
            .and_then(|(prefix, _)| Lineage::of(prefix, &id));
        let agents = ancestors(&id).take(lineage.map_or(1, |lineage| lineage.generation as usize));
        let agents: Vec<_> = agents.map(str::to_owned).collect();
        let of_agents = Match {
            values: agents.clone(),
            ..Match::new(&["id"], "")
        };
        let minted = self
            .events(
                LogName::Issuance,
                vec![of_agents, Match::new(&["how"], "minted")],
                None,
            )
            .await?;
        for (at, name) in agents.into_iter().enumerate() {
            chain.push(Link {
                link: if at == 0 { "agent" } else { "parent" },
                events: Vec::from_iter(minted.iter().find(|event| event["id"] == name).cloned()),
                name,
                in_force: Value::Null,
            });
        }
        let mut add = |link, name: String, in_force| {
            chain.extend((!name.is_empty()).then_some(Link {
                link,
                name,
                in_force,
                events: Vec::new(),
            }));
        };
        add("task", task, json!({"minter": svid["minter"]}));
        add(
            "user",
            field(svid, "user"),
            json!({"issuer": svid["user_issuer"], "token": svid["user_token"]}),
        );
        Ok(())
    }

    /// The changes of an object that explain an SVID: its creation, the one in force, and the latest.
    async fn history(
        &mut self,
        object: &'static str,
        name: &str,
        svid: &Value,
    ) -> Result<Link, CliError> {
        let wanted = vec![Match::new(&["name"], name), Match::new(&["object"], object)];
        let mut events = self.events(LogName::Admin, wanted, None).await?;
        events.retain(|event| event["name"] == name && event["object"] == object);
        // Nodes record a change at different times.
        events.sort_by_key(|event| (time(event, "committed_at"), event["log_index"].as_u64()));
        let can_be = |event: &Value| {
            let after = &event["after"];
            let has_revision = object != "entry"
                || svid["revision"].is_null()
                || after["revision"] == svid["revision"];
            !after.is_null() && has_revision
        };
        let is_earlier = |event: &Value| time(event, "committed_at") <= time(svid, "time");
        let in_force = events
            .iter()
            .rposition(|event| can_be(event) && is_earlier(event));
        let in_force = in_force.or_else(|| {
            events
                .iter()
                .position(|event| event["action"] == "created" && can_be(event))
        });
        let before = &events[..in_force.map_or(0, |at| at + 1)];
        let created = before
            .iter()
            .rposition(|event| event["action"] == "created");
        let shown = [created, in_force, events.len().checked_sub(1)];
        Ok(Link {
            link: object,
            name: name.to_owned(),
            in_force: in_force
                .map(|at| events[at]["after"].clone())
                .unwrap_or_default(),
            events: (events.into_iter().enumerate())
                .filter_map(|(at, event)| shown.contains(&Some(at)).then_some(event))
                .collect(),
        })
    }

    async fn events(
        &mut self,
        log: LogName,
        matches: Vec<Match>,
        until: Option<Timestamp>,
    ) -> Result<Vec<Value>, CliError> {
        let filter = Filter {
            until,
            matches,
            ..Filter::default()
        };
        self.reading.rewind();
        self.reading
            .begin(self.session, &[log], Start::Oldest, &filter)
            .await?;
        let mut events = Vec::new();
        while let records = self.reading.next(self.session).await?
            && !records.is_empty()
        {
            events.extend(records.iter().map(pretty::value).filter(Value::is_object));
            if !events.iter().all(pretty::is_unsigned) {
                events.retain(|event| !pretty::is_unsigned(event));
            }
            if events.len() > HISTORY_MAX {
                events.drain(1..events.len() - HISTORY_MAX);
            }
        }
        Ok(events)
    }
}

fn time(event: &Value, name: &str) -> Option<Timestamp> {
    Timestamp::parse(event[name].as_str().or(event["time"].as_str())?)
}

impl Link {
    fn pretty(&self) -> String {
        let TraceStep { title, name, lines } = self.described();
        let lines = [format!("{title:<12} {name}")].into_iter().chain(lines);
        let lines: Vec<_> = lines
            .map(|line| printable(line.trim_end()).into_owned())
            .collect();
        lines.join("\n             ") + "\n"
    }

    fn described(&self) -> TraceStep {
        let title = match self.link {
            "svid" if self.events.iter().any(|event| event["kind"] == "access") => {
                "Token".to_owned()
            }
            "svid" => "SVID".to_owned(),
            link => link[..1].to_uppercase() + &link[1..].replace('_', " "),
        };
        let mut lines = Vec::new();
        let is_shown = |name: &str, value: &Value| {
            pretty::is_set(value) && value != &self.name && name != "fingerprint"
        };
        lines.extend(
            Some(pretty::pairs(&self.in_force, is_shown)).filter(|values| !values.is_empty()),
        );
        lines.extend(self.events.iter().map(step));
        if self.events.is_empty() && self.in_force.is_null() {
            lines.push(
                "not in the logs that you can read: it is outside your departments, retention has deleted it, or a node did not answer".to_owned(),
            );
        }
        let name = self.name.clone();
        TraceStep { title, name, lines }
    }
}

/// An event in a few words.
fn step(event: &Value) -> String {
    let at = rfc3339(time(event, "committed_at").unwrap_or_default().seconds());
    let of = |name| field(event, name);
    let what = match of("event").as_str() {
        "state_changed" => {
            let method = of("method");
            let how = method.rsplit('/').next().filter(|name| !name.is_empty());
            let how = how.map_or_else(|| of("command"), str::to_owned);
            format!(
                "{} by {} ({how}, log index {})",
                of("action"),
                pretty::actor(event),
                of("log_index")
            )
        }
        "svid_withheld" => format!("not returned to the caller: {}", of("reason")),
        name => {
            let shown = [
                "how",
                "serial",
                "jti",
                "credential",
                "expires_at",
                "address",
                "actor",
                "minter",
                "task",
                "audience",
                "scopes",
                "grant",
                "dns_names",
            ];
            let values = pretty::pairs(event, |name, value| {
                shown.contains(&name) && pretty::is_set(value)
            });
            format!("{name} on node {}: {values}", event["source"]["node"])
        }
    };
    let mark = if pretty::is_unsigned(event) {
        pretty::UNSIGNED
    } else {
        ""
    };
    format!("{at}  {mark}{what}")
}
