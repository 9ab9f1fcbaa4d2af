//! The guests that end with a lock, and the people of the same name that it does not stop.

use std::collections::BTreeSet;

use chancery_api::chancery::lock::v1 as api;
use chancery_department::health;
use chancery_inspect::disruption::list;
use chancery_raft_store::command::SetLocks;
use chancery_raft_store::model::{Invitation, LockKind, SignIn};

use crate::effect::remaining;
use crate::hits::add_hit;
use crate::{IDS_MAX, Planner};

impl Planner<'_> {
    pub(crate) fn add_people(&self, command: &SetLocks, effect: &mut api::Effect) {
        let ended = self.ended_subjects(command);
        let locked = command.lock.as_ref().map_or("", |lock| &lock.target);
        if self.sight.is_whole() {
            add_hit(
                effect,
                "guests",
                ended
                    .iter()
                    .filter(|subject| **subject != locked)
                    .map(|subject| (*subject).to_owned()),
            );
            self.add_guests_that_stay(command, &ended, effect);
        }
        if command
            .lock
            .iter()
            .any(|lock| lock.kind() == LockKind::Person)
            && !locked.starts_with("job:")
        {
            self.add_namesakes(locked, &ended, effect);
        }
    }

    fn valid_sign_ins(&self) -> impl Iterator<Item = &SignIn> {
        self.directory
            .access()
            .sign_ins_after(&[])
            .map(|one| &**one)
            .filter(|one| one.is_valid(self.now))
    }

    /// The target of the lock, its guests, and theirs.
    pub(crate) fn ended_subjects<'s>(&'s self, command: &'s SetLocks) -> BTreeSet<&'s str> {
        let mut ended = BTreeSet::from_iter(command.lock.iter().map(|lock| lock.target.as_str()));
        let mut count = 0;
        while self.directory.cluster().is_upgraded()
            && std::mem::replace(&mut count, ended.len()) < ended.len()
        {
            for guest in self.valid_sign_ins() {
                let is_direct = command.lock.iter().any(|lock| lock.target == guest.inviter);
                if is_direct
                    || guest.inviter_principal.is_some() && ended.contains(guest.inviter.as_str())
                {
                    ended.insert(&guest.subject);
                }
            }
        }
        ended
    }

    /// A rekeyed ID keeps its role, and so its guests.
    fn add_guests_that_stay(
        &self,
        command: &SetLocks,
        ended: &BTreeSet<&str>,
        effect: &mut api::Effect,
    ) {
        let is_affected = |inviter: &str| {
            ended.contains(inviter) || command.rekeys.iter().any(|rekey| rekey.target == inviter)
        };
        let guests: BTreeSet<_> = self
            .valid_sign_ins()
            .filter(|one| !ended.contains(one.subject.as_str()) && is_affected(&one.inviter))
            .map(|one| (&one.subject, &one.inviter))
            .collect();
        effect.remaining.extend(guests.into_iter().take(IDS_MAX).map(|(subject, inviter)| {
            remaining(
                format!("The sign-in of {subject}, whom {inviter} has invited. If you do not know this person:"),
                &["lock", "-person", subject, "-reason", "invited with a stolen credential"],
            )
        }));
    }

    /// The person may also have been invited under another subject, here or by a department.
    fn add_namesakes(&self, locked: &str, ended: &BTreeSet<&str>, effect: &mut api::Effect) {
        let digest = health::person_digest(locked);
        let namesakes: BTreeSet<_> = self
            .valid_sign_ins()
            .map(|one| one.subject.as_str())
            .filter(|subject| {
                subject.starts_with(Invitation::SUBJECT_PREFIX) && !ended.contains(subject)
            })
            .filter(|subject| health::person_digest(subject) == digest)
            .collect();
        effect
            .remaining
            .extend(namesakes.into_iter().take(IDS_MAX).map(|subject| {
                remaining(
                    format!("The sign-in of {subject}. If that is the same person:"),
                    &[
                        "lock",
                        "-person",
                        subject,
                        "-reason",
                        "another sign-in of a locked person",
                    ],
                )
            }));
        let clusters = health::all(self.directory, self.now).into_iter();
        let clusters = clusters
            .filter(|cluster| cluster.invited_people.contains(&digest))
            .map(|cluster| {
                [cluster.department, cluster.name, cluster.cluster_id]
                    .into_iter()
                    .find(|name| !name.is_empty())
                    .unwrap_or_default()
            });
        let name = locked.rsplit([':', '/']).next().unwrap_or_default();
        effect.remaining.extend(list(clusters).map(|clusters| {
            remaining(
                format!("The clusters of {clusters} have themselves invited somebody named {name}. If that is the same person, run `chancery lock -person` there too."),
                &[],
            )
        }));
    }
}
