//! `agent`: attested agents.

mod allow_returns;
mod purge;

use std::fmt::Write as _;

use chancery_admin_client::channel::Channel;
use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::output::ListJson;
use chancery_admin_client::pages::Pages;
use chancery_admin_client::paint::{Paint, Tone};
use chancery_admin_client::session::{ANSWER_BYTES_MAX, Common, Session, request};
use chancery_admin_client::zone::Zone;
use chancery_admin_client::{host_names, text};
use chancery_api::chancery::migrate::v1::ImportAgentBanRequest;
use chancery_api::chancery::migrate::v1::migration_client::MigrationClient;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_api::spire::api::server::agent::v1::{
    BanAgentRequest, CountAgentsRequest, CountAgentsResponse, DeleteAgentRequest, GetAgentRequest,
    ListAgentsRequest, count_agents_request, list_agents_request,
};
use chancery_api::spire::api::types::{Agent, AgentMask, SelectorMatch, Spiffeid};
use chancery_base::printable;
use clap::{Args, Subcommand};
use time::format_description::parse_borrowed;

use crate::spool::{self, Spool};
use crate::{filter, long_list};

/// Agents in one response. It stays below 4 MiB with any realistic number of selectors.
const PAGE_SIZE: i32 = 1_000;

/// Width of labels, as in SPIRE's output.
const LABEL_WIDTH: usize = 18;

/// The verbs of `agent`.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Lists attested agents and their SPIFFE IDs
    #[command(after_help = "Example:\n  chancery agent list -attestationType join_token")]
    List(Matching),
    /// Counts attested agents
    #[command(after_help = "Example:\n  chancery agent count -banned true")]
    Count(Matching),
    /// Shows the details of an attested agent
    #[command(after_help = "Example:\n  \
        chancery agent show -spiffeID spiffe://example.org/spire/agent/join_token/1f0d")]
    Show(One),
    /// Bans an agent: the cluster refuses its calls, and it cannot attest again; see also `lock -host`
    #[command(after_help = "Example:\n  \
        chancery agent ban -spiffeID spiffe://example.org/spire/agent/join_token/1f0d")]
    Ban(Ban),
    /// Evicts an agent: it has to attest again
    #[command(after_help = "Example:\n  \
        chancery agent evict -spiffeID spiffe://example.org/spire/agent/join_token/1f0d")]
    Evict(One),
    /// Evicts agents that can re-attest and whose SVID expired some time ago
    #[command(after_help = "Examples:\n  \
        chancery agent purge -dryRun\n  \
        chancery agent purge -expiredFor 168h -output json")]
    Purge(purge::Purge),
    /// Lets agents with an expired SVID return again after a restore or a recovery
    #[command(after_help = "Example:\n  chancery agent allow-returns\n\n\
        First repeat the bans and evictions that the restore has lost.")]
    AllowReturns(allow_returns::AllowReturns),
}

/// Which agents.
#[derive(Debug, Args)]
pub(crate) struct Matching {
    /// A selector, type:value; may be repeated
    #[arg(long, value_name = "SELECTOR")]
    selector: Vec<String>,
    /// How selectors are compared: exact, any, superset or subset
    #[arg(
        long = "matchSelectorsOn",
        value_name = "MODE",
        default_value = "superset"
    )]
    match_selectors_on: String,
    /// Attestation type, such as join_token
    #[arg(
        long = "attestationType",
        value_name = "TYPE",
        default_value = "",
        hide_default_value = true
    )]
    attestation_type: String,
    /// true: agents that can re-attest; false: those that cannot; anything else: all
    #[arg(
        long = "canReattest",
        value_name = "BOOL",
        default_value = "",
        hide_default_value = true
    )]
    can_reattest: String,
    /// true: banned agents; false: those that are not; anything else: all
    #[arg(
        long,
        value_name = "BOOL",
        default_value = "",
        hide_default_value = true
    )]
    banned: String,
    /// Agents whose SVID expires before this date (format: "2006-01-02 15:04:05 -0700 -07")
    #[arg(
        long = "expiresBefore",
        value_name = "DATE",
        default_value = "",
        hide_default_value = true
    )]
    expires_before: String,
    #[command(flatten)]
    common: Common,
}

/// One agent.
#[derive(Debug, Args)]
pub(crate) struct One {
    /// SPIFFE ID of the agent, or its name in `host list`; required
    #[arg(
        long = "spiffeID",
        value_name = "ID",
        default_value = "",
        hide_default_value = true
    )]
    spiffe_id: String,
    #[command(flatten)]
    common: Common,
}

/// `agent ban`.
#[derive(Debug, Args)]
pub(crate) struct Ban {
    /// Also bans an agent that the cluster does not know, for example after a restore
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    agent: One,
}

impl Verb {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        let common = match &self {
            Verb::List(verb) | Verb::Count(verb) => &verb.common,
            Verb::Show(verb) | Verb::Evict(verb) => &verb.common,
            Verb::Ban(verb) => &verb.agent.common,
            Verb::Purge(verb) => verb.common(),
            Verb::AllowReturns(verb) => &verb.common,
        };
        Session::run(common, host, async |session| match &self {
            Verb::List(verb) => verb.list(session).await,
            Verb::Count(verb) => verb.count(session).await,
            Verb::Show(verb) => verb.show(session).await,
            Verb::Ban(verb) => verb.agent.ban(session, verb.force).await,
            Verb::Evict(verb) => verb.evict(session).await,
            Verb::Purge(verb) => verb.purge(session).await,
            Verb::AllowReturns(_) => allow_returns::run(session).await,
        })
    }
}

async fn client(session: &Session<'_, '_>) -> Result<AgentClient<Channel>, CliError> {
    let channel = session.channel().await?;
    Ok(AgentClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX))
}

/// Lists the agents that match `filter`, and keeps those that `is_wanted` accepts.
async fn list_all(
    session: &mut Session<'_, '_>,
    client: &mut AgentClient<Channel>,
    filter: &list_agents_request::Filter,
    output_mask: Option<AgentMask>,
    is_wanted: impl Fn(&Agent) -> bool,
) -> Result<Spool<Agent>, CliError> {
    let mut agents = Spool::new(&spool::folder(session.host()));
    let (mut received, mut total) = (0, None);
    let mut pages = Pages::default();
    while let Some(page_token) = pages.token() {
        let call = client.list_agents(request(ListAgentsRequest {
            filter: Some(filter.clone()),
            output_mask,
            page_size: PAGE_SIZE,
            page_token,
        }));
        let page = session.call(call).await?;
        received += page.agents.len();
        let mut wanted = page.agents.iter().filter(|agent| is_wanted(agent));
        wanted.try_for_each(|agent| agents.push(agent))?;
        pages.advance(page.next_page_token)?;
        if total.is_none() && pages.token().is_some() && session.host().bar().is_shown_for(received)
        {
            // Only the bar needs the total, so an error does not matter.
            let counted = count(session, client, filter.clone())
                .await
                .unwrap_or_default();
            total = Some(usize::try_from(counted.count).unwrap_or(0));
        }
        session
            .host()
            .bar()
            .show("agents received", received, total.unwrap_or(0));
    }
    session.host().bar().erase();
    agents.warn(session.host())?;
    Ok(agents)
}

async fn count(
    session: &mut Session<'_, '_>,
    client: &mut AgentClient<Channel>,
    filter: list_agents_request::Filter,
) -> Result<CountAgentsResponse, CliError> {
    let filter = Some(count_agents_request::Filter {
        by_attestation_type: filter.by_attestation_type,
        by_selector_match: filter.by_selector_match,
        by_banned: filter.by_banned,
        by_can_reattest: filter.by_can_reattest,
        by_expires_before: filter.by_expires_before,
    });
    session
        .call(client.count_agents(request(CountAgentsRequest { filter })))
        .await
}

impl Matching {
    async fn list(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let filter = self.filter()?;
        let mut client = client(session).await?;
        let agents = list_all(session, &mut client, &filter, None, |_| true).await?;
        let count = agents.count();
        if session.is_json() {
            let name = "spire.api.server.agent.v1.ListAgentsResponse";
            return long_list::json(
                session,
                &ListJson::new(name, &(), "agents")?,
                count,
                agents.iter(),
            );
        }
        if session.is_table() {
            let headings = ["SPIFFE ID", "ATTESTATION", "VERSION", "EXPIRES"];
            let now = session.now_unix_s();
            return long_list::table(
                session,
                headings,
                || Ok(agents.iter()),
                |agent| {
                    [
                        text::id(agent.id.as_ref()),
                        agent.attestation_type,
                        text::or(&agent.agent_version, "-"),
                        match agent.banned {
                            true => "banned".to_owned(),
                            false => text::relative(agent.x509svid_expires_at, now),
                        },
                    ]
                },
            );
        }
        let page = Page::of(session);
        let texts = agents.iter().map(|agent| Ok(agent_text(&agent?, &page)));
        long_list::text(session, &list_heading(count, page.paint), count, texts)
    }

    async fn count(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let filter = self.filter()?;
        let mut client = client(session).await?;
        let counted = count(session, &mut client, filter).await?;
        session.print(
            "spire.api.server.agent.v1.CountAgentsResponse",
            &counted,
            || {
                let number = usize::try_from(counted.count).unwrap_or(0);
                Ok(text::count(number, "attested agent", "attested agents") + "\n")
            },
        )
    }

    fn filter(&self) -> Result<list_agents_request::Filter, CliError> {
        Ok(list_agents_request::Filter {
            by_attestation_type: self.attestation_type.clone(),
            by_selector_match: self.by_selectors()?,
            by_banned: self.banned.parse().ok(),
            by_can_reattest: self.can_reattest.parse().ok(),
            by_expires_before: self.expires_before()?,
        })
    }

    fn by_selectors(&self) -> Result<Option<SelectorMatch>, CliError> {
        filter::by_selectors(&self.selector, &self.match_selectors_on).map_err(
            |error| match error {
                CliError::Match(_) => CliError::Flags("unsupported match behavior"),
                CliError::Selector(text) => CliError::While {
                    doing: format!("error parsing selector {text:?}"),
                    source: Box::new(CliError::Selector(text)),
                },
                other => other,
            },
        )
    }

    /// The date as it was given. The server parses it again, but ignores an invalid one.
    fn expires_before(&self) -> Result<String, CliError> {
        let date = &self.expires_before;
        if date.is_empty() || is_date(date) {
            return Ok(date.clone());
        }
        Err(CliError::Date(date.clone()))
    }
}

/// Whether `text` has Go's form `2006-01-02 15:04:05 -0700 -07`.
fn is_date(text: &str) -> bool {
    const FORM: &str = "[year]-[month]-[day] [hour]:[minute]:[second] \
                        [offset_hour sign:mandatory][offset_minute]";
    let Some((date, zone)) = text.rsplit_once(' ') else {
        return false;
    };
    let zone_has_form = zone
        .strip_prefix(['+', '-'])
        .is_some_and(|hours| hours.len() == 2 && hours.bytes().all(|b| b.is_ascii_digit()));
    zone_has_form
        && parse_borrowed::<2>(FORM)
            .is_ok_and(|form| time::OffsetDateTime::parse(date, &form).is_ok())
}

impl One {
    async fn id(&self, session: &mut Session<'_, '_>) -> Result<Spiffeid, CliError> {
        if self.spiffe_id.is_empty() {
            return Err(CliError::Flags("a SPIFFE ID is required"));
        }
        let named = host_names::agent_id(session, &self.spiffe_id).await?;
        filter::only_id(named.as_ref().unwrap_or(&self.spiffe_id))
    }

    async fn show(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let message = GetAgentRequest {
            id: Some(self.id(session).await?),
            output_mask: None,
        };
        let mut client = client(session).await?;
        let agent = session.call(client.get_agent(request(message))).await?;
        let page = Page::of(session);
        session.print("spire.api.types.Agent", &agent, || {
            Ok(show_text(&agent, &page))
        })
    }

    async fn ban(&self, session: &mut Session<'_, '_>, force: bool) -> Result<(), CliError> {
        let id = Some(self.id(session).await?);
        let mut client = client(session).await?;
        let call = client.ban_agent(request(BanAgentRequest { id: id.clone() }));
        match session.call(call).await {
            Err(CliError::Refused(status)) if force && status.code() == tonic::Code::NotFound => {
                let mut client = MigrationClient::new(session.channel().await?);
                let ban = ImportAgentBanRequest {
                    id,
                    ..Default::default()
                };
                session.call(client.import_agent_ban(request(ban))).await?;
            }
            banned => banned?,
        }
        session.print("google.protobuf.Empty", &(), || {
            Ok("Agent banned successfully\n".to_owned())
        })
    }

    async fn evict(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let id = self.id(session).await?;
        let has_used_token = id.path.starts_with("/spire/agent/join_token/");
        let mut client = client(session).await?;
        let call = client.delete_agent(request(DeleteAgentRequest { id: Some(id) }));
        session.call(call).await?;
        if !has_used_token {
            session.err(
                "note: if this host still runs, it can attest again within seconds; \
                 to keep a host out, use `chancery lock -host` or `chancery agent ban`\n",
            )?;
        }
        session.print("google.protobuf.Empty", &(), || {
            Ok("Agent evicted successfully\n".to_owned())
        })
    }
}

/// How agents are printed.
struct Page {
    zone: Zone,
    paint: Paint,
    now_unix_s: i64,
}

impl Page {
    fn of(session: &Session<'_, '_>) -> Self {
        Self {
            zone: session.zone(),
            paint: session.paint(),
            now_unix_s: session.now_unix_s(),
        }
    }
}

fn list_heading(count: usize, paint: Paint) -> String {
    if count == 0 {
        return "No attested agents found\n".to_owned();
    }
    let found = text::count(count, "attested agent", "attested agents");
    // SPIRE also has the number before `attested`.
    format!(
        "{}\n\n",
        paint.apply(Tone::Strong, &format!("Found {found}:"))
    )
}

fn show_text(agent: &Agent, page: &Page) -> String {
    let heading = "Found an attested agent given its SPIFFE ID";
    let heading = page.paint.apply(Tone::Strong, heading);
    let mut text = format!("{heading}\n\n{}", agent_text(agent, page));
    for selector in &agent.selectors {
        let label = page.paint.label("Selectors", LABEL_WIDTH);
        let _ = writeln!(text, "{label}{}", text::selector(selector));
    }
    text
}

/// One agent, followed by an empty line.
fn agent_text(agent: &Agent, page: &Page) -> String {
    let paint = page.paint;
    let mut text = String::new();
    let mut line = |label: &str, value: &str| {
        let _ = writeln!(text, "{}{value}", paint.label(label, LABEL_WIDTH));
    };
    let id = text::id(agent.id.as_ref());
    line("SPIFFE ID", &paint.apply(Tone::Strong, &id));
    line("Attestation type", &printable(&agent.attestation_type));
    let mut expires = page.zone.date(agent.x509svid_expires_at);
    if agent.x509svid_expires_at <= page.now_unix_s {
        expires = paint.apply(Tone::Doubtful, &expires);
    }
    line("Expiration time", &expires);
    if agent.banned {
        line("Banned", &paint.apply(Tone::Bad, "true"));
    } else {
        line("Serial number", &printable(&agent.x509svid_serial_number));
    }
    line(
        "Can re-attest",
        if agent.can_reattest { "true" } else { "false" },
    );
    if !agent.agent_version.is_empty() {
        line("Agent version", &printable(&agent.agent_version));
    }
    text.push('\n');
    text
}

#[cfg(test)]
mod tests {
    use chancery_api::spire::api::types::Selector;

    use super::*;
    use chancery_admin_client::paint::strip;

    /// Plain output, one second before the agent's SVID expires.
    const PLAIN: Page = Page {
        zone: Zone::UTC,
        paint: Paint::Plain,
        now_unix_s: 1_552_410_265,
    };

    fn agent() -> Agent {
        Agent {
            id: Some(Spiffeid {
                trust_domain: "example.org".into(),
                path: "/spire/agent/join_token/one".into(),
            }),
            attestation_type: "join_token".into(),
            x509svid_serial_number: "42".into(),
            x509svid_expires_at: 1_552_410_266,
            selectors: vec![Selector {
                r#type: "k8s_psat".into(),
                value: "cluster:demo".into(),
            }],
            agent_version: "1.15.3".into(),
            ..Agent::default()
        }
    }

    #[test]
    fn show_text_has_spire_s_lines() {
        assert_eq!(
            show_text(&agent(), &PLAIN),
            "Found an attested agent given its SPIFFE ID\n\n\
             SPIFFE ID         : spiffe://example.org/spire/agent/join_token/one\n\
             Attestation type  : join_token\n\
             Expiration time   : 2019-03-12 17:04:26 +0000 UTC\n\
             Serial number     : 42\n\
             Can re-attest     : false\n\
             Agent version     : 1.15.3\n\n\
             Selectors         : k8s_psat:cluster:demo\n"
        );
    }

    #[test]
    fn agent_text_escapes_control_characters() {
        let forged = Agent {
            agent_version: "1\nBanned : true".into(),
            ..agent()
        };
        let text = agent_text(&forged, &PLAIN);
        assert!(text.contains("Agent version     : 1\\nBanned : true\n"));
    }

    #[test]
    fn list_heading_is_spire_s() {
        let heading = |count| list_heading(count, Paint::Plain);
        assert_eq!(heading(0), "No attested agents found\n");
        assert_eq!(heading(1), "Found 1 attested agent:\n\n");
        assert_eq!(heading(2), "Found 2 attested agents:\n\n");
    }

    #[test]
    fn agent_text_banned_has_no_serial_number() {
        let banned = Agent {
            banned: true,
            agent_version: String::new(),
            ..agent()
        };
        let text = agent_text(&banned, &PLAIN);
        assert!(text.contains("Banned            : true\nCan re-attest     : false\n\n"));
        assert!(!text.contains("Serial number"));
    }

    #[test]
    fn agent_text_colours_mark_bans_and_expired_svids() {
        let banned = Agent {
            banned: true,
            ..agent()
        };
        let painted = |agent: &Agent, now_unix_s| {
            let page = Page {
                paint: Paint::Colours,
                now_unix_s,
                ..PLAIN
            };
            assert_eq!(strip(&show_text(agent, &page)), show_text(agent, &PLAIN));
            let list = |page: &Page| list_heading(1, page.paint) + &agent_text(agent, page);
            assert_eq!(strip(&list(&page)), list(&PLAIN));
            list(&page)
        };
        let ended = "\u{1b}[33m2019-03-12 17:04:26 +0000 UTC\u{1b}[0m\n";
        assert!(!painted(&agent(), 1_552_410_265).contains(ended));
        assert!(painted(&agent(), 1_552_410_266).contains(ended));
        assert!(painted(&banned, 0).contains("\u{1b}[31mtrue\u{1b}[0m\n"));
    }

    #[test]
    fn is_date_accepts_only_go_s_format() {
        assert!(is_date("2021-01-01 15:04:05 -0700 -07"));
        assert!(is_date("2021-12-31 00:00:00 +0000 +00"));
        for wrong in [
            "2001-13-05",
            "2021-13-01 15:04:05 -0700 -07",
            "2021-01-01 15:04:05 -0700",
            "2021-01-01 15:04:05 0700 -07",
            "2021-01-01 15:04:05 -0700 UTC",
            "2021-01-01T15:04:05 -0700 -07",
            "",
            " ",
        ] {
            assert!(!is_date(wrong), "{wrong}");
        }
    }
}
