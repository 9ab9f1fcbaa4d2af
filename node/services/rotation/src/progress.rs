//! How far a rotation is, for the command line.

use std::collections::BTreeSet;

use chancery_api::chancery::rotation::v1 as api;
use chancery_inspect::downstream_keys::why_rotation_waits;
use chancery_raft_store::Directory;
use chancery_raft_store::model::AuthorityStatus::{Active, Old, Prepared, Revoked};
use chancery_raft_store::model::{Authority, AuthorityKind, Rotation};

use crate::facts::Facts;
use crate::planner::{Cause, Plan, Urgency, Wait, plan};
use crate::text;
use crate::verifiers::{Need, Verifier};

/// `facts` are needed while it is open.
pub(crate) fn of(directory: &Directory, rotation: &Rotation, facts: &Facts) -> api::Progress {
    let plan = if rotation.is_open() {
        plan(directory, facts)
    } else {
        Plan::default()
    };
    let waits = Vec::from_iter(
        plan.waits
            .iter()
            .filter(|wait| wait.urgency == Urgency::Open),
    );
    // The keys that downstream servers have published may be of other kinds.
    let mut kinds = BTreeSet::from_iter(rotation.kinds());
    kinds.extend(waits.iter().map(|wait| wait.kind));
    let of_kind = |kind: AuthorityKind| {
        let waits = Vec::from_iter(waits.iter().copied().filter(|wait| wait.kind == kind));
        let lines = match rotation.is_open() {
            true => text::lines(directory, facts, waits.iter().copied()),
            false => rotation.waived.clone(),
        };
        let prefix = format!("{}: ", kind.as_str());
        let replaced = || {
            directory
                .authorities_of(kind)
                .filter(|a| withdraws(rotation, a))
        };
        let holders = waits.iter().filter_map(|wait| match &wait.cause {
            Cause::Verifier(_, Verifier::Holder { path, .. }) => Some(path),
            _ => None,
        });
        let is_withdrawn = |a: &Authority| {
            a.status() == Revoked
                || a.status() == Old && (!rotation.retires || a.has_upstream_root())
        };
        let stage = match waits.iter().map(|wait| stage(directory, facts, wait)).min() {
            Some((_, stage)) => stage,
            None if !rotation.is_open() || replaced().all(|a| is_withdrawn(a)) => "done",
            None if replaced().any(|a| a.status() == Active) => "publishing",
            None => "replacing",
        };
        api::KindProgress {
            kind: kind.as_str().to_owned(),
            replaced: replaced().map(|a| a.id.clone()).collect(),
            stage: stage.to_owned(),
            steps: steps(directory, rotation, kind),
            missing: lines
                .iter()
                .filter_map(|line| Some(line.strip_prefix(&prefix)?.to_owned()))
                .collect(),
            holders: BTreeSet::from_iter(holders).len() as u64,
        }
    };
    api::Progress {
        id: rotation.id(directory.cluster()),
        reason: rotation.reason().as_str().to_owned(),
        retires: rotation.retires,
        end: rotation.end().as_str().to_owned(),
        kinds: kinds.into_iter().map(of_kind).collect(),
        stolen_server: stolen_server(directory, rotation).unwrap_or_default(),
    }
}

/// While `lock -server` still owes its rotation, the stolen server may have the new keys of this one.
fn stolen_server(directory: &Directory, rotation: &Rotation) -> Option<String> {
    (rotation.is_after_theft() && directory.rotations().owed.is_some()).then(|| {
        why_rotation_waits(directory).unwrap_or_else(|| {
            "another rotation is about to begin; `chancery status` shows it".to_owned()
        })
    })
}

/// Whether the rotation has a step to take for this authority. After a theft, it also marks those that were revoked
/// before it began.
fn withdraws(rotation: &Rotation, authority: &Authority) -> bool {
    let was_revoked = authority.status() == Revoked
        && authority
            .changed
            .is_none_or(|changed| changed.running_ms < rotation.running_ms);
    rotation.replaces(authority) && !was_revoked
}

/// With its rank: the lowest is that of the whole kind.
fn stage(directory: &Directory, facts: &Facts, wait: &Wait) -> (u8, &'static str) {
    match wait.cause {
        Cause::Verifier(Need::Knows, Verifier::Server(_))
            if text::needs_person(directory, facts, wait) =>
        {
            (0, "blocked")
        }
        _ if text::needs_person(directory, facts, wait) => (4, "blocked"),
        Cause::Verifier(Need::Knows, _) => (1, "publishing"),
        // The rotation continues without a node that cannot prepare.
        Cause::NoSuccessor => (3, "preparing"),
        _ => (2, "replacing"),
    }
}

fn steps(directory: &Directory, rotation: &Rotation, kind: AuthorityKind) -> Vec<String> {
    let all = || directory.authorities_of(kind);
    let is_successor = |a: &Authority| {
        matches!(a.status(), Prepared | Active)
            && !rotation.replaces(a)
            && all().any(|old| {
                rotation.replaces(old)
                    && old.slot == a.slot
                    && (old.status() == Active || a.activated_at >= Some(rotation.began_at))
            })
    };
    let line = |step: &str, a: &Authority| match a.node_id {
        0 => format!("{step} {}", a.id),
        node => format!("{step} {} of node {node}", a.id),
    };
    let (new, old) = (
        || all().filter(|a| is_successor(a)),
        || all().filter(|a| withdraws(rotation, a) && a.tainted),
    );
    let published = directory
        .federation()
        .authorities()
        .filter(|key| key.kind() == kind && key.tainted && rotation.revokes_published(key));
    published
        .map(|key| format!("tainted the published key {}", key.id))
        .chain(new().map(|a| line("prepared", a)))
        .chain(
            new()
                .filter(|a| a.status() == Active)
                .map(|a| line("activated", a)),
        )
        .chain(old().map(|a| line("tainted", a)))
        .chain(
            old()
                .filter(|a| a.status() == Revoked)
                .map(|a| line("revoked", a)),
        )
        .collect()
}
