//! Sorts entries into those that match a process, and those that come closest.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use chancery_api::chancery::explain::v1::{Explanation, Finding};

use crate::selectors::{key_of, without_secrets};
use crate::typo::Typo;

const MATCHES_MAX: usize = 100;
const NEAREST_MAX: usize = 5;
/// Places among the nearest entries that are kept for those with a likely typing mistake.
const TYPOS_MAX: usize = 2;
/// Missing selectors of an entry that may all be typing mistakes.
const MISTYPED_MAX: usize = 2;
/// Selectors that one sentence names.
const NAMED_MAX: usize = 3;
/// Characters of two selectors that are compared for their distance, which takes quadratic time.
const COMPARED_CHARS_MAX: usize = 80;

/// What keeps an entry from giving an identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The process lacks a selector.
    Selector,
    /// The agent is not authorized for the entry.
    Parent,
    /// The entry or the agent's SVID has expired.
    Expiry,
    /// The agent is banned.
    Ban,
    /// The host or the SPIFFE ID is locked.
    Lock,
    /// The department has used its quota of signatures.
    Quota,
    /// The department is suspended.
    Suspension,
    /// The SVID goes to an SVID store.
    Store,
    /// An older entry has the same hint.
    Hint,
    /// A server does not sign its SVID for another reason.
    Refusal,
}

impl Obstacle {
    /// Its name in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Selector => "selector",
            Self::Parent => "parent",
            Self::Expiry => "expiry",
            Self::Ban => "ban",
            Self::Lock => "lock",
            Self::Quota => "quota",
            Self::Suspension => "suspension",
            Self::Store => "store",
            Self::Hint => "hint",
            Self::Refusal => "refusal",
        }
    }
}

/// An entry.
#[derive(Clone, Debug, Default)]
pub struct Candidate {
    /// Its ID.
    pub entry_id: String,
    /// Its SPIFFE ID.
    pub spiffe_id: String,
    /// As `type:value`.
    pub selectors: Vec<String>,
    /// Its hint; may be empty.
    pub hint: String,
    /// Orders the identities of a process, before the entry ID does.
    pub position: u64,
    /// Unix seconds.
    pub created_at: i64,
    /// What else is in the way, with a sentence about it.
    pub obstacle: Option<(Obstacle, String)>,
}

/// The lowest is the nearest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Things that are missing.
    missing: usize,
    /// Selectors that the process has.
    held: Reverse<usize>,
    /// An entry for another agent comes after those of this one.
    is_elsewhere: bool,
    /// Edits from a selector of the process to the missing one.
    distance: usize,
    entry_id: String,
}

/// The entries that were compared with the selectors of one process.
#[derive(Debug)]
pub struct Ranking {
    selectors: BTreeSet<String>,
    matches: Vec<Candidate>,
    nearest: BTreeMap<Rank, Finding>,
    /// Many entries can have the same rank as a mistyped one, or a better one, and would hide it.
    typos: BTreeMap<(Typo, Rank), Finding>,
    /// The SPIFFE ID that the user expects; may be empty.
    expected: String,
}

impl Ranking {
    /// For a process with these selectors, as `type:value`.
    pub fn new(selectors: impl IntoIterator<Item = String>) -> Self {
        Self {
            selectors: selectors.into_iter().collect(),
            matches: Vec::new(),
            nearest: BTreeMap::new(),
            typos: BTreeMap::new(),
            expected: String::new(),
        }
    }

    /// Only entries with this SPIFFE ID count as near, unless it is empty. All identities of the process are still listed.
    #[must_use]
    pub fn expecting(self, expected: String) -> Self {
        Self { expected, ..self }
    }

    /// Compares an entry.
    pub fn add(&mut self, candidate: Candidate) {
        let wanted = candidate.selectors.iter();
        let missing: Vec<_> = wanted.filter(|s| !self.selectors.contains(*s)).collect();
        let obstacle = candidate.obstacle.as_ref();
        let mut rank = Rank {
            missing: missing.len() + usize::from(obstacle.is_some()),
            held: Reverse(candidate.selectors.len() - missing.len()),
            is_elsewhere: obstacle.is_some_and(|(obstacle, _)| *obstacle == Obstacle::Parent),
            distance: 0,
            entry_id: candidate.entry_id.clone(),
        };
        if rank.missing > 0 && !self.expected.is_empty() && candidate.spiffe_id != self.expected {
            return;
        }
        let typo = self.typo(&missing).filter(|_| !rank.is_elsewhere);
        if !missing.is_empty() && typo.is_none() && !self.has_room(&rank) {
            return;
        }
        let (obstacle, detail) = match (missing.first(), obstacle) {
            (None, None) => return self.matches.push(candidate),
            (None, Some(obstacle)) => obstacle.clone(),
            (Some(first), _) => {
                let closest = self.closest(first);
                rank.distance = closest.map_or(usize::MAX, |(distance, _)| distance);
                let mut detail = needs(&missing);
                let mistyped = typo.map(|(_, held)| held);
                if let Some(held) = mistyped.or(closest.map(|(_, held)| held)) {
                    detail += &format!("; the process has {}", without_secrets(held));
                }
                (Obstacle::Selector, detail)
            }
        };
        let found = finding(&candidate, obstacle.as_str(), detail);
        if let Some(typo) = typo.map(|(typo, _)| typo) {
            self.typos.insert((typo, rank.clone()), found.clone());
            if self.typos.len() > TYPOS_MAX {
                self.typos.pop_last();
            }
        }
        self.keep(rank, found);
    }

    /// The result, without the agent and without notes.
    #[must_use]
    pub fn finish(mut self) -> Explanation {
        let mut candidates = std::mem::take(&mut self.matches);
        candidates.sort_by_cached_key(|c| (c.position, c.created_at, c.entry_id.clone()));
        let (mut matches, mut hints) = (Vec::new(), BTreeMap::new());
        for candidate in candidates {
            let oldest = hints.entry(candidate.hint.clone());
            let oldest = oldest.or_insert_with(|| candidate.entry_id.clone());
            if candidate.hint.is_empty() || *oldest == candidate.entry_id {
                matches.push(candidate);
                continue;
            }
            let detail = format!("the older entry {oldest} has the same hint, and replaces it");
            self.add(Candidate {
                obstacle: Some((Obstacle::Hint, detail)),
                ..candidate
            });
        }
        matches
            .sort_by_cached_key(|c| (c.spiffe_id != self.expected, c.position, c.entry_id.clone()));
        let has_others = !self.expected.is_empty()
            && matches
                .first()
                .is_some_and(|found| found.spiffe_id != self.expected);
        let more = matches.len().saturating_sub(MATCHES_MAX);
        matches.truncate(MATCHES_MAX);
        self.add_typos();
        Explanation {
            agent_id: String::new(),
            selectors: self.selectors.iter().map(|s| without_secrets(s)).collect(),
            matches: matches
                .iter()
                .map(|c| finding(c, "", String::new()))
                .collect(),
            nearest: self.nearest.into_values().collect(),
            notes: [
                (more > 0).then(|| format!("{more} more entries match.")),
                has_others.then(|| {
                    format!(
                        "The process has other identities, but not {}.",
                        self.expected
                    )
                }),
            ]
            .into_iter()
            .flatten()
            .collect(),
        }
    }

    /// The likeliest typing mistakes replace the last of the other nearest entries.
    fn add_typos(&mut self) {
        let typos = std::mem::take(&mut self.typos).into_iter();
        let mut typos = BTreeMap::from_iter(typos.map(|((_, rank), found)| (rank, found)));
        self.nearest.retain(|rank, _| !typos.contains_key(rank));
        while self.nearest.len() + typos.len() > NEAREST_MAX {
            self.nearest.pop_last();
        }
        self.nearest.append(&mut typos);
    }

    /// If each missing selector is nearly one of the process: the least likely of these mistakes, and what the process has
    /// in place of the first.
    fn typo(&self, missing: &[&String]) -> Option<(Typo, &str)> {
        if missing.len() > MISTYPED_MAX {
            return None;
        }
        let likeliest = |wanted: &&String| {
            let held = self.selectors.iter();
            held.filter_map(|held| Some((Typo::between(wanted, held)?, held.as_str())))
                .min()
        };
        let typos: Vec<_> = missing.iter().map(likeliest).collect::<Option<_>>()?;
        let (worst, _) = typos.iter().max()?;
        Some((*worst, typos.first()?.1))
    }

    fn has_room(&self, rank: &Rank) -> bool {
        let last = self.nearest.last_key_value();
        self.nearest.len() < NEAREST_MAX || last.is_some_and(|(last, _)| rank < last)
    }

    fn keep(&mut self, rank: Rank, finding: Finding) {
        self.nearest.insert(rank, finding);
        if self.nearest.len() > NEAREST_MAX {
            self.nearest.pop_last();
        }
    }

    /// The process's selector with the same key that is most like `wanted`, and their distance.
    fn closest(&self, wanted: &str) -> Option<(usize, &str)> {
        let cut = |text: &str| -> String { text.chars().take(COMPARED_CHARS_MAX).collect() };
        let key = key_of(wanted);
        let same = self.selectors.iter().filter(|held| key_of(held) == key);
        same.map(|held| (strsim::levenshtein(&cut(held), &cut(wanted)), held.as_str()))
            .min()
    }
}

/// Whether the process gets the expected identity, or any if `expected` is empty.
#[must_use]
pub fn has_identity(explanation: &Explanation, expected: &str) -> bool {
    explanation
        .matches
        .iter()
        .any(|found| expected.is_empty() || found.spiffe_id == expected)
}

fn needs(missing: &[&String]) -> String {
    let named = missing.iter().take(NAMED_MAX).map(|s| without_secrets(s));
    let named = named.collect::<Vec<_>>().join(" and ");
    match missing.len().saturating_sub(NAMED_MAX) {
        0 => format!("it needs {named}"),
        more => format!("it needs {named} and {more} more"),
    }
}

fn finding(candidate: &Candidate, obstacle: &str, detail: String) -> Finding {
    Finding {
        entry_id: candidate.entry_id.clone(),
        spiffe_id: candidate.spiffe_id.clone(),
        obstacle: obstacle.to_owned(),
        detail,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entry(id: &str, selectors: &[&str]) -> Candidate {
        Candidate {
            entry_id: id.into(),
            selectors: selectors.iter().map(|s| (*s).to_owned()).collect(),
            ..Candidate::default()
        }
    }

    fn rank(held: &[&str], entries: impl IntoIterator<Item = Candidate>) -> Explanation {
        let mut ranking = Ranking::new(held.iter().map(|s| (*s).to_owned()));
        entries.into_iter().for_each(|entry| ranking.add(entry));
        ranking.finish()
    }

    fn ids(findings: &[Finding]) -> Vec<&str> {
        findings.iter().map(|f| f.entry_id.as_str()).collect()
    }

    #[test]
    fn finish_typo_among_many_entries_comes_first() {
        let others = (0..50).map(|n| entry(&format!("a{n}"), &[&format!("k8s:sa:service-{n}")]));
        let found = rank(
            &["k8s:sa:web", "k8s:ns:shop"],
            others.chain([entry("z", &["k8s:sa:wbe"])]),
        );
        assert_eq!(found.nearest.len(), NEAREST_MAX);
        assert_eq!(
            found.nearest[0].detail,
            "it needs k8s:sa:wbe; the process has k8s:sa:web"
        );
    }

    #[test]
    fn finish_typo_is_shown_although_many_entries_rank_higher() {
        for mistyped in [
            "unix:uuid:1000",
            "Unix:uid:1000",
            "unix:uid:10000",
            "unix:user:1000",
        ] {
            let elsewhere = (0..9).map(|n| Candidate {
                obstacle: Some((Obstacle::Parent, "another parent".into())),
                ..entry(&format!("a{n}"), &["unix:uid:1000"])
            });
            let neighbours =
                (1..9).map(|n| entry(&format!("b{n}"), &[&format!("unix:uid:100{n}")]));
            let entries = elsewhere.chain(neighbours).chain([entry("z", &[mistyped])]);

            let found = rank(&["unix:uid:1000"], entries);

            let typo = found.nearest.iter().find(|found| found.entry_id == "z");
            assert_eq!(
                typo.expect(mistyped).detail,
                format!("it needs {mistyped}; the process has unix:uid:1000")
            );
            assert_eq!(ids(&found.nearest)[..3], ["a0", "a1", "a2"]);
            assert_eq!(found.nearest.len(), NEAREST_MAX);
        }
    }

    #[test]
    fn finish_one_missing_thing_comes_before_two() {
        let elsewhere = Candidate {
            obstacle: Some((Obstacle::Parent, "another parent".into())),
            ..entry("c", &["unix:uid:1"])
        };
        let entries = [
            entry("a", &["unix:uid:1", "unix:gid:2", "unix:user:x"]),
            entry("b", &["unix:uid:1"]),
            elsewhere,
        ];
        let found = rank(&["unix:uid:1"], entries);
        assert_eq!(
            (ids(&found.matches), ids(&found.nearest)),
            (vec!["b"], vec!["c", "a"])
        );
        assert_eq!(found.nearest[0].obstacle, "parent");
    }

    #[test]
    fn finish_same_hint_keeps_the_oldest() {
        let hinted = |id, created_at| Candidate {
            hint: "external".into(),
            created_at,
            ..entry(id, &["unix:uid:1"])
        };
        let found = rank(&["unix:uid:1"], [hinted("new", 2), hinted("old", 1)]);
        assert_eq!(
            (ids(&found.matches), ids(&found.nearest)),
            (vec!["old"], vec!["new"])
        );
        assert_eq!(found.nearest[0].obstacle, "hint");
    }

    #[test]
    fn finish_lists_matches_by_position() {
        let at = |id, position| Candidate {
            position,
            ..entry(id, &["unix:uid:1"])
        };
        let found = rank(&["unix:uid:1"], [at("a", 7), at("c", 0), at("b", 0)]);
        assert_eq!(ids(&found.matches), ["b", "c", "a"]);
    }

    #[test]
    fn finish_hides_values_of_environment_variables() {
        let found = rank(
            &["docker:env:PASSWORD=held"],
            [entry("a", &["docker:env:PASSWORD=wanted"])],
        );
        let text = format!("{found:?}");
        assert!(
            !text.contains("=held") && !text.contains("=wanted"),
            "{text}"
        );
    }

    proptest! {
        #[test]
        fn finish_matches_exactly_the_subsets(
            held in prop::collection::btree_set("a:[a-d]", 0..4),
            entries in prop::collection::vec(prop::collection::vec("a:[a-d]", 1..3), 0..20),
        ) {
            let mut ranking = Ranking::new(held.clone());
            for (number, selectors) in entries.iter().cloned().enumerate() {
                ranking.add(Candidate { selectors, ..entry(&number.to_string(), &[]) });
            }
            let found = ranking.finish();
            let subsets = entries.iter().filter(|e| e.iter().all(|s| held.contains(s))).count();
            prop_assert_eq!(found.matches.len(), subsets);
            prop_assert_eq!(found.nearest.len(), (entries.len() - subsets).min(NEAREST_MAX));
        }
    }
}
