//! What a lock or a rekey has done, what stays valid, and the commands that end that too.

use chancery_admin_client::{shell_word, text};
use chancery_api::chancery::lock::v1 as api;
use chancery_base::printable;

use super::{kind, name};

/// Most names of one kind in the text. `-output json` has more.
const NAMED_MAX: usize = 10;

pub(super) struct Report<'a> {
    pub(super) effect: &'a api::Effect,
    pub(super) dry_run: bool,
    /// Unix seconds.
    pub(super) now: i64,
    /// What a printed command needs to call the same cluster.
    pub(super) flags: String,
}

/// Something that stays valid, and the command that ends it, if there is one.
type Gap = (String, Option<String>);

impl Report<'_> {
    pub(super) fn text(&self) -> String {
        let mut lines = self.done();
        lines.extend(self.hits());
        lines.extend(
            disrupted_text(&self.effect.disrupted)
                .lines()
                .map(str::to_owned),
        );
        let remaining = self.effect.remaining.iter();
        let gaps = [
            remaining
                .map(|one| (one.what.clone(), self.command(&one.command)))
                .collect(),
            self.at_verifiers(),
            self.of_people_and_swarms(),
            self.at_nodes(),
            self.in_other_clusters(),
        ]
        .concat();
        if !gaps.is_empty() {
            lines.push("\nWhat stays valid:".to_owned());
        }
        for (what, command) in gaps {
            lines.push(format!("- {}", printable(&what)));
            lines.extend(command.map(|words| format!("    chancery {}", printable(&words))));
        }
        lines.join("\n") + "\n"
    }

    fn done(&self) -> Vec<String> {
        let effect = self.effect;
        let (locked, rekeyed) = match self.dry_run {
            true => ("Would lock", "Would rekey"),
            false => ("Locked", "Rekeyed"),
        };
        let line = |lock: &api::Lock| match (kind(lock), lock.until) {
            ("rekey", _) if self.has("id") => format!(
                "{rekeyed} {}, because it has rights in Chancery's API.",
                name(lock)
            ),
            ("rekey", _) => format!("{rekeyed} {}.", name(lock)),
            (_, 0) => format!("{locked} {} until `chancery unlock`.", name(lock)),
            (_, until) => format!("{locked} {} until {}.", name(lock), self.time(until)),
        };
        let mut lines = Vec::from_iter(effect.locks.iter().map(line));
        lines.dedup();
        if self.has("host") && lines.len() > NAMED_MAX + 2 {
            let more = lines.split_off(NAMED_MAX + 1).len();
            lines.push(format!("{rekeyed} {more} more SPIFFE IDs."));
        }
        let (holders, missing) = (effect.holders, effect.unconfirmed_holder_count);
        if self.has("rekey") && self.dry_run {
            lines.push(format!("Hosts that would get new keys: {holders}."));
        } else if self.has("rekey") && holders > 0 {
            let confirmed = holders.saturating_sub(missing);
            lines.push(format!(
                "Hosts that have new keys: {confirmed} of {holders}."
            ));
        }
        if missing > 0 {
            lines.push(format!(
                "Not confirmed: {}. They are offline or slow, or run SPIRE's agent, which does not confirm. \
                 Until they renew, their credentials are refused.",
                printable(&list(&effect.unconfirmed_holders, missing))
            ));
        }
        if (self.has("person") || effect.ended_sign_ins > 0) && !self.dry_run {
            lines.push(format!(
                "Sign-ins that have ended: {}.",
                effect.ended_sign_ins
            ));
        }
        if !effect.revoked_swarms.is_empty() {
            lines.push(format!(
                "{} the agents that act for this person in these swarms: {}. `unlock` does not undo that; `chancery swarm unrevoke` does.",
                if self.dry_run { "Would revoke" } else { "Revoked" },
                printable(&effect.revoked_swarms.join(", "))
            ));
        }
        lines
    }

    fn hits(&self) -> Vec<String> {
        let line = |hit: &api::Hit| {
            let title = match hit.kind.as_str() {
                "hosts" => "Hosts",
                "entries" => "Entries",
                "sign_ins" => "Sign-ins",
                "invitations" => "Invitations",
                "guests" => "Guests, whose sign-ins end",
                "ai_agents" => "AI agents, which are revoked",
                "roles" => "Roles",
                "origins" => "Closed for new hosts",
                "meshes" => "Istio meshes, whose policy denies it",
                other => other,
            };
            let first = hit.names.get(..NAMED_MAX).unwrap_or(&hit.names);
            format!(
                "- {}: {}",
                printable(title),
                printable(&list(first, hit.count))
            )
        };
        let hits = &self.effect.hits;
        let heading = (!hits.is_empty()).then(|| "\nWhat it applies to:".to_owned());
        heading.into_iter().chain(hits.iter().map(line)).collect()
    }

    fn command(&self, arguments: &[String]) -> Option<String> {
        let words = Vec::from_iter(arguments.iter().map(|word| shell_word(word)));
        (!words.is_empty()).then(|| words.join(" ") + &self.flags)
    }

    fn at_verifiers(&self) -> Vec<Gap> {
        let (effect, flags, mut gaps) = (self.effect, &self.flags, Vec::new());
        if effect.other_id_count > 0 {
            let ids = effect.other_ids.iter();
            let ids: String = ids
                .map(|id| format!(" -spiffeID {}", shell_word(id)))
                .collect();
            let more = match effect.other_id_count > effect.other_ids.len() as u64 {
                true => " (the first ones; `chancery entry show -parentID` lists more)".to_owned(),
                false => String::new(),
            };
            gaps.push((
                format!("The platform's SVIDs of its other identities, everywhere. To have Chancery's verifiers refuse them{more}:"),
                Some(format!("rekey{ids}{flags}")),
            ));
        }
        let lifetimes = [
            (
                "Certificates",
                effect.x509_valid_until,
                "TLS libraries that check only signatures",
            ),
            (
                "Tokens",
                effect.tokens_valid_until,
                "verifiers that check only signatures, such as SPIRE's agent",
            ),
        ];
        for (what, until, place) in lifetimes {
            let until = match until {
                0 => continue,
                -1 => "they expire".to_owned(),
                until if effect.is_bounded_by_ca => format!(
                    "{} at the latest. They usually expire much sooner, but another CA can issue them, and this cluster knows only when that CA expires",
                    self.time(until)
                ),
                until => format!("{} at the latest", self.time(until)),
            };
            gaps.push((
                format!("{what} from before, at {place}: until {until}."),
                None,
            ));
        }
        if effect.is_downstream {
            let what =
                "The CA certificates of this downstream server, which can sign any SPIFFE ID.";
            gaps.push((what.to_owned(), None));
        }
        let rotate = self.command(&effect.rotate_command);
        if let Some((what, command)) = gaps.last_mut().filter(|_| rotate.is_some()) {
            what.push_str(match effect.remaining.is_empty() {
                true => " To end all of these sooner, replace the CA:",
                false => " To end what this cluster has signed sooner, replace the CA:",
            });
            *command = rotate;
        }
        gaps
    }

    fn of_people_and_swarms(&self) -> Vec<Gap> {
        let (effect, flags, mut gaps) = (self.effect, &self.flags, Vec::new());
        for lock in effect.locks.iter().filter(|lock| kind(lock) == "person") {
            gaps.push((
                "The account at the identity provider, and the SVIDs, tokens and roles that this person has created. To find those:".to_owned(),
                Some(format!("audit search -actor {}{flags}", shell_word(&name(lock)))),
            ));
        }
        for swarm in &effect.swarms {
            let (which, flag) = match self.has("person") {
                true => (
                    "act for this person under a name that is not revoked. `chancery swarm tree` shows the names",
                    "-user SUB",
                ),
                false => (
                    "were minted with the old key. They keep renewing. For each of their tasks",
                    "-task TASK",
                ),
            };
            gaps.push((
                format!("Agents of swarm {swarm} that {which}:"),
                Some(format!("swarm revoke {} {flag}{flags}", shell_word(swarm))),
            ));
        }
        gaps
    }

    fn at_nodes(&self) -> Vec<Gap> {
        let rekeys = self.effect.locks.iter().filter(|_| !self.dry_run);
        let gap = |lock: &api::Lock| {
            let what = format!(
                "What a node that has not confirmed this signs for {}, until the rekey is repeated at {}. To refuse that now:",
                name(lock),
                self.time(lock.repeat_at)
            );
            let id = shell_word(&name(lock)).to_string();
            (
                what,
                Some(format!("lock -spiffeID {id} -reason TEXT{}", self.flags)),
            )
        };
        rekeys
            .filter(|lock| lock.repeat_at > self.now)
            .map(gap)
            .collect()
    }

    fn in_other_clusters(&self) -> Vec<Gap> {
        let (clusters, mut gaps) = (&self.effect.unconfirmed_clusters, Vec::new());
        if !clusters.is_empty() {
            let names = list(clusters, clusters.len() as u64);
            gaps.push(format!(
                "Everything in these downstream clusters, until they are connected: {names}."
            ));
        }
        if self.effect.has_parent && (self.has("id") || self.has("rekey")) {
            let what = "Everything at the parent and its other departments. Run this for the same IDs there too.";
            gaps.push(what.to_owned());
        }
        gaps.into_iter().map(|what| (what, None)).collect()
    }

    fn has(&self, wanted: &str) -> bool {
        self.effect.locks.iter().any(|lock| kind(lock) == wanted)
    }

    fn time(&self, unix_s: i64) -> String {
        let (date, distance) = (text::rfc3339(unix_s), text::relative(unix_s, self.now));
        format!("{date} ({distance})")
    }
}

/// The section about the legitimate users that a command interrupts; empty if there are none.
pub(crate) fn disrupted_text(groups: &[String]) -> String {
    let heading = (!groups.is_empty()).then(|| "\nWho is interrupted:\n".to_owned());
    let lines = groups
        .iter()
        .map(|group| format!("- {}\n", printable(group)));
    heading.into_iter().chain(lines).collect()
}

/// The first of `count` names.
fn list(names: &[String], count: u64) -> String {
    match count.saturating_sub(names.len() as u64) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}
