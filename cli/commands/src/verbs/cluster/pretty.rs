//! `cluster status` for people: the leader, the state of each member, when authorities expire, and
//! what is wrong.

use std::fmt::Write as _;

use chancery_admin_client::paint::{Paint, Tone};
use chancery_admin_client::text;
use chancery_api::chancery::cluster::v1::{Authority, Member, StatusResponse, Upstream};
use chancery_base::printable;

use super::conditions;

/// Characters of a digest that are shown, enough to compare two.
const DIGEST_CHARS: usize = 12;

/// The output of `cluster status`.
pub(super) fn status(status: &StatusResponse, now_unix_s: i64, paint: Paint) -> String {
    let mut page = summary(status, now_unix_s, paint);
    page.push('\n');
    page.push_str(&members(status, paint));
    if !status.authorities.is_empty() {
        page.push('\n');
        page.push_str(&authorities(&status.authorities, now_unix_s, paint));
    }
    page.push('\n');
    page.push_str(&conditions::verdict(status, now_unix_s, paint));
    page
}

fn summary(status: &StatusResponse, now_unix_s: i64, paint: Paint) -> String {
    let mut text = String::new();
    let mut line = |label: &str, value: String| {
        let _ = writeln!(text, "{}{value}", paint.label(label, 14));
    };
    line("Cluster", printable(&status.cluster_id).into());
    line("Trust domain", printable(&status.trust_domain).into());
    line(
        "Leader",
        match status.leader.as_deref() {
            None | Some("") => {
                let none = paint.apply(Tone::Bad, "none known");
                format!("{none} (term {})", status.term)
            }
            Some(id) => {
                let member = status.members.iter().find(|member| member.id == id);
                let address = member.map_or(String::new(), |member| format!(", {}", member.api));
                printable(&format!("node {id}{address} (term {})", status.term)).into()
            }
        },
    );
    if !status.leader_region.is_empty() {
        line(
            "Leader region",
            format!("{} is preferred", printable(&status.leader_region)),
        );
    }
    let ready = if status.ready {
        paint.apply(Tone::Good, "can issue")
    } else {
        paint.apply(Tone::Bad, "cannot issue")
    };
    line(
        "Asked node",
        format!("node {}, {ready}", printable(&status.node_id)),
    );
    let limit = text::age(status.stale_issuance_limit_ms);
    line(
        "State",
        match status.freshness_ms {
            Some(ms) => format!("{} old; issuance stops at {limit}", text::age(ms)),
            None => "not confirmed by a quorum since the start".to_owned(),
        },
    );
    line(
        "Issuance",
        match &*printable(&status.issuance_mode) {
            "" => "by a server that does not tell its mode".to_owned(),
            "intermediate" => "intermediate: each node signs with a short-lived CA".to_owned(),
            mode => format!("{mode}: authorities sign by themselves"),
        },
    );
    line(
        "Authorities",
        match &*printable(&status.authority_scope) {
            "" => "as each node's keys have it".to_owned(),
            "shared" => "shared: nodes sign with the same keys".to_owned(),
            scope => format!("{scope}: each node has its own"),
        },
    );
    for left in &status.scope_left {
        line("", printable(left).into());
    }
    for wait in &status.rotation_waits {
        line("Rotation", printable(wait).into());
    }
    if let Some(upstream) = &status.upstream {
        line("Upstream", upstream_text(upstream, now_unix_s, paint));
        for (at, limit) in upstream.chain_limits.iter().enumerate() {
            line(
                if at == 0 { "Constraints" } else { "" },
                printable(limit).into(),
            );
        }
    }
    if status.wrappable_keys {
        line("Keys", "may leave the HSM under a wrapping key".to_owned());
    }
    if let Some(redundancy) = super::summary::redundancy(status) {
        line("Redundancy", redundancy);
    }
    line("Outage budget", outage_budget(status));
    text
}

fn upstream_text(upstream: &Upstream, now_unix_s: i64, paint: Paint) -> String {
    let contact = match (&*upstream.trouble, upstream.seen_at) {
        ("", _) if upstream.kind == "manual" => "offline".to_owned(),
        ("", 0) => "not heard of yet".to_owned(),
        ("", at) => format!("heard of {}", text::relative(at, now_unix_s)),
        _ => paint.apply(Tone::Bad, "in trouble"),
    };
    let certified = match upstream.certified_until {
        0 => "nothing certified yet".to_owned(),
        end => format!("its certificate ends {}", text::relative(end, now_unix_s)),
    };
    format!("{}, {contact}; {certified}", printable(&upstream.kind))
}

/// How long the cluster can still issue during an outage. The quorum and the token can fail
/// separately, so each has its own time.
fn outage_budget(status: &StatusResponse) -> String {
    let left = |seconds: i64| text::duration(u64::try_from(seconds).unwrap_or(0));
    if status.outage_budget_seconds <= 0 {
        return "none: issuance stops with the quorum".to_owned();
    }
    let mut budget = format!(
        "{} of issuance without the quorum",
        left(status.outage_budget_seconds)
    );
    if let Some(first) = status.outage_parts.first() {
        let _ = write!(budget, ", ended by {}", part_name(&first.part));
    }
    let parts = &mut status.outage_parts.iter();
    if let Some(held) = parts.find(|part| part.part == "intermediate") {
        let _ = write!(budget, "; {} without the token", left(held.seconds));
    }
    budget
}

fn part_name(part: &str) -> &str {
    match part {
        "freshness" => "the age of the state",
        "authority" => "the authority's end",
        "server_svid" => "the server SVID's end",
        "intermediate" => "the intermediate's end",
        "upstream" => "the end of what the upstream certified",
        other => other,
    }
}

fn members(status: &StatusResponse, paint: Paint) -> String {
    let mut rows = vec![headings(&[
        "NODE", "ROLE", "STATE", "APPLIED", "DIGEST", "CLOCK", "VERSION", "AGENTS", "PEERS",
    ])];
    rows.extend(status.members.iter().map(|member| {
        let asked = if member.id == status.node_id { "*" } else { "" };
        vec![
            format!("{}{asked}", member.id),
            member.role.clone(),
            state(member).to_owned(),
            member.applied_index.to_string(),
            member.state_digest.chars().take(DIGEST_CHARS).collect(),
            clock(member, &status.node_id),
            member.version.clone(),
            member.api.clone(),
            member.peer.clone(),
        ]
    }));
    add_regions(&mut rows, status);
    painted(&rows, paint, |row, column| {
        let member = &status.members[row];
        match column {
            1 if member.role == "leader" => Some(Tone::Strong),
            2 => Some(match state(member) {
                "ready" => Tone::Good,
                "not ready" => Tone::Doubtful,
                _ => Tone::Bad,
            }),
            _ => None,
        }
    })
}

/// The table of `cluster members`.
pub(super) fn roles(status: &StatusResponse, paint: Paint) -> String {
    let mut rows = vec![headings(&[
        "NODE", "ROLE", "TO BE", "STATE", "APPLIED", "STARTS", "VERSION", "AGENTS", "PEERS",
    ])];
    rows.extend(status.members.iter().map(|member| {
        let asked = if member.id == status.node_id { "*" } else { "" };
        vec![
            format!("{}{asked}", member.id),
            member.role.clone(),
            to_be(member),
            state(member).to_owned(),
            member.applied_index.to_string(),
            member.boot.to_string(),
            member.version.clone(),
            member.api.clone(),
            member.peer.clone(),
        ]
    }));
    add_regions(&mut rows, status);
    painted(&rows, paint, |row, column| match column {
        1 if status.members[row].role == "leader" => Some(Tone::Strong),
        _ => None,
    })
}

/// Appends a column to a table of the members, if any of them has a region.
fn add_regions(rows: &mut [Vec<String>], status: &StatusResponse) {
    if status.members.iter().all(|member| member.region.is_empty()) {
        return;
    }
    let regions = status.members.iter().map(|member| match &*member.region {
        "" => "-",
        region => region,
    });
    for (row, cell) in rows.iter_mut().zip(["REGION"].into_iter().chain(regions)) {
        row.push(cell.to_owned());
    }
}

pub(super) fn to_be(member: &Member) -> String {
    match (&*member.wanted, &*member.replaces, member.auto_promote) {
        ("leaving", ..) => "removed".into(),
        ("learner", "", true) => "voter, by itself".into(),
        ("learner", old, true) => format!("in place of {old}"),
        (wanted, ..) => wanted.into(),
    }
}

/// A table with coloured headings. `tone` gets the row below them and the column, both from 0.
pub(super) fn painted(
    rows: &[Vec<String>],
    paint: Paint,
    tone: impl Fn(usize, usize) -> Option<Tone>,
) -> String {
    text::painted_table(rows, paint, |row, column, cell| {
        let tone = match row.checked_sub(1) {
            None => Some(Tone::Strong),
            Some(row) => tone(row, column),
        };
        tone.map_or_else(|| cell.to_owned(), |tone| paint.apply(tone, cell))
    })
}

pub(super) fn state(member: &Member) -> &'static str {
    match (member.reachable, member.not_ready.is_empty()) {
        (false, _) => "unreachable",
        (true, false) => "not ready",
        (true, true) => "ready",
    }
}

fn clock(member: &Member, asked: &str) -> String {
    match member.clock_skew_ms {
        _ if member.id == asked => "-".to_owned(),
        None => "?".to_owned(),
        Some(ms) => format!("{ms:+} ms"),
    }
}

fn authorities(authorities: &[Authority], now_unix_s: i64, paint: Paint) -> String {
    let mut rows = vec![headings(&["AUTHORITY", "STATUS", "KEY", "EXPIRES", "ID"])];
    rows.extend(authorities.iter().map(|authority| {
        let at = authority.expires_at;
        let node = match authority.node_id.as_str() {
            "" => String::new(),
            node => format!(" of node {node}"),
        };
        vec![
            authority.kind.clone(),
            authority.status.clone(),
            format!("{}{node}", authority.backend),
            format!("{} ({})", text::relative(at, now_unix_s), text::date(at)),
            authority.authority_id.clone(),
        ]
    }));
    painted(&rows, paint, |row, column| {
        let authority = &authorities[row];
        match column {
            1 if authority.status == "active" => Some(Tone::Good),
            3 if authority.expires_at <= now_unix_s => Some(Tone::Bad),
            _ => None,
        }
    })
}

/// The heading row of a table.
pub(super) fn headings(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use chancery_api::chancery::cluster::v1::OutagePart;

    use super::*;
    use crate::testing::cluster_status;
    use chancery_admin_client::paint::strip;

    fn status(status: &StatusResponse, now_unix_s: i64) -> String {
        super::status(status, now_unix_s, Paint::Plain)
    }

    #[test]
    fn status_with_regions_shows_them_in_a_last_column() {
        let mut sample = cluster_status();
        sample.leader_region = "eu".into();
        sample.members[0].region = "eu".into();
        let page = status(&sample, 0);
        assert!(
            page.contains("\nLeader region : eu is preferred\n"),
            "{page}"
        );
        for page in [page, roles(&sample, Paint::Plain)] {
            let table = page.lines().skip_while(|line| !line.starts_with("NODE"));
            let last = table.take(3).filter_map(|line| line.split(' ').next_back());
            assert_eq!(last.collect::<Vec<_>>(), ["REGION", "eu", "-"], "{page}");
        }
    }

    /// One hour before the sample's authorities expire.
    const NOW: i64 = 1_552_410_266 - 3_600;

    #[test]
    fn status_healthy_cluster_says_all_is_well() {
        let mut healthy = cluster_status();
        healthy.members.truncate(2);
        let expected = "\
Cluster       : c-1
Trust domain  : example.org
Leader        : node 1, one:8081 (term 7)
Asked node    : node 2, can issue
State         : 12 ms old; issuance stops at 10 min
Issuance      : direct: authorities sign by themselves
Authorities   : shared: nodes sign with the same keys
Outage budget : 9 min 59 s of issuance without the quorum, ended by the age of the state

NODE  ROLE    STATE  APPLIED  DIGEST        CLOCK  VERSION  AGENTS    PEERS
1     leader  ready  1042     abcdef012345  +0 ms  0.1.0    one:8081  one:8082
2*    voter   ready  1042     abcdef012345  -      0.1.0    two:8081  two:8082

AUTHORITY  STATUS    KEY               EXPIRES                                ID
x509       active    pkcs11            in 1 h (2019-03-12 17:04:26 +0000 UTC)  0a1b
jwt        prepared  memory of node 2  in 1 h (2019-03-12 17:04:26 +0000 UTC)  kid-1

All is well.
";
        let expected = expected.replace(
            "EXPIRES                                ID",
            "EXPIRES                                 ID",
        );
        assert_eq!(status(&healthy, NOW), expected);
    }

    #[test]
    fn status_unready_members_show_their_state() {
        let page = status(&cluster_status(), NOW);
        assert!(page.contains("3     learner  not ready    900"), "{page}");
        assert!(page.contains("4     voter    unreachable  12"), "{page}");
    }

    #[test]
    fn status_intermediate_mode_shows_time_without_the_token() {
        let mut sample = cluster_status();
        sample.issuance_mode = "intermediate".into();
        sample.outage_parts = [("freshness", 599), ("intermediate", 46_800)]
            .map(|(part, seconds)| OutagePart {
                part: part.into(),
                seconds,
            })
            .to_vec();
        let page = status(&sample, NOW);
        for line in [
            "Issuance      : intermediate: each node signs with a short-lived CA\n",
            "Outage budget : 9 min 59 s of issuance without the quorum, ended by the age of the state; 13 h without the token\n",
        ] {
            assert!(page.contains(line), "{page}");
        }
    }

    #[test]
    fn status_with_upstream_shows_contact_and_certificate_end() {
        let mut sample = cluster_status();
        let mut line = |seen_at, trouble: &str| {
            sample.upstream = Some(Upstream {
                chain_limits: Vec::new(),
                kind: "parent".into(),
                seen_at,
                certified_until: NOW + 7_200,
                trouble: trouble.into(),
            });
            let page = status(&sample, NOW);
            let mut lines = page.lines();
            lines
                .find(|line| line.starts_with("Upstream"))
                .map(str::to_owned)
        };
        let ends = "its certificate ends in 2 h";
        for (seen_at, trouble, contact) in [
            (NOW - 60, "", "heard of 1 min ago"),
            (0, "", "not heard of yet"),
            (NOW - 60, "refused", "in trouble"),
        ] {
            let expected = format!("Upstream      : parent, {contact}; {ends}");
            assert_eq!(line(seen_at, trouble), Some(expected));
        }
    }

    #[test]
    fn status_colours_add_only_escape_sequences() {
        let electing = StatusResponse {
            leader: None,
            ready: false,
            ..cluster_status()
        };
        let ended = NOW + 3_600;
        for (sample, now_unix_s, marked) in [
            (
                cluster_status(),
                NOW,
                [
                    "[1mleader\u{1b}[0m   \u{1b}[32mready\u{1b}",
                    "[33mnot ready\u{1b}",
                    "[31munreachable\u{1b}",
                    "[33mNot every member",
                ],
            ),
            (
                electing,
                ended,
                [
                    "[31mnone known\u{1b}",
                    "[31mcannot issue\u{1b}",
                    "[31min 0 s",
                    "[33mNot every member",
                ],
            ),
        ] {
            let page = super::status(&sample, now_unix_s, Paint::Colours);
            assert_eq!(strip(&page), status(&sample, now_unix_s));
            for piece in marked {
                assert!(page.contains(piece), "{piece}: {page}");
            }
        }
    }

    #[test]
    fn status_without_leader_does_not_say_all_is_well() {
        let electing = StatusResponse {
            leader: None,
            freshness_ms: None,
            ready: false,
            outage_budget_seconds: -5,
            ..cluster_status()
        };
        let page = status(&electing, NOW);
        assert!(page.contains("Leader        : none known (term 7)\n"));
        assert!(page.contains("Asked node    : node 2, cannot issue\n"));
        assert!(page.contains("State         : not confirmed by a quorum since the start\n"));
        assert!(page.contains("Outage budget : none: issuance stops with the quorum\n"));
        assert!(!page.contains("All is well"));
    }
}
