//! Warns before the cluster runs out of connections for its hosts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chancery_api::chancery::inspect::v1 as api;
use chancery_cluster::status::Members;
use chancery_conditions::catalogue::server::CONNECTIONS_NEAR_LIMIT;
use chancery_transport::Limits;

/// The warning begins at this percentage of a limit.
const BEGINS_AT: u64 = 80;
/// It ends below this one, so that it does not change with each connection.
const ENDS_BELOW: u64 = 75;

/// The connections of this node's agent port. Cheap to clone.
#[derive(Clone)]
pub struct Connections {
    limits: Arc<Limits>,
    is_near_limit: Arc<AtomicBool>,
}

/// The connections of one member.
#[derive(Clone, Copy)]
pub(super) struct Load {
    pub(super) open: u32,
    pub(super) max: u32,
}

impl Connections {
    /// Reads the counters of the port with these limits.
    pub fn new(limits: &Limits) -> Self {
        Self {
            limits: Arc::new(limits.clone()),
            is_near_limit: Arc::default(),
        }
    }

    /// What administrators receive.
    pub fn report(&self) -> api::Connections {
        let refused = self.limits.usage.refused();
        api::Connections {
            open: self.limits.usage.open().into(),
            limit: self.limits.connections_max.into(),
            limited_by: self.limits.limited_by.as_str().to_owned(),
            refused: refused.map(|(key, n)| (key.to_owned(), n)).collect(),
        }
    }

    pub(super) fn own(&self) -> Load {
        Load {
            open: self.limits.usage.open(),
            max: self.limits.connections_max,
        }
    }

    /// `member_count` includes this node, and the members that do not answer.
    pub(super) fn update_condition(&self, members: &Members, member_count: usize) {
        let others: Vec<_> = members
            .statuses()
            .values()
            .filter(|status| status.connections_max > 0)
            .map(|status| Load {
                open: status.connections,
                max: status.connections_max,
            })
            .collect();
        let percent = match self.is_near_limit.load(Ordering::Relaxed) {
            true => ENDS_BELOW,
            false => BEGINS_AT,
        };
        let cause = shortage(self.own(), &others, member_count, percent);
        self.is_near_limit.store(cause.is_some(), Ordering::Relaxed);
        CONNECTIONS_NEAR_LIMIT.set("", cause);
    }
}

/// Which limit the connections reach `percent` of, if any. While a member is missing, its hosts have
/// moved to the others, so no further loss is counted.
fn shortage(own: Load, others: &[Load], member_count: usize, percent: u64) -> Option<String> {
    let is_near = |open: u64, max: u64| open * 100 >= max * percent;
    if is_near(own.open.into(), own.max.into()) {
        return Some(format!(
            "this server has {} connections, and admits {}",
            own.open, own.max
        ));
    }
    if others.is_empty() || others.len() + 1 < member_count {
        return None;
    }
    let all = || others.iter().chain([&own]);
    let open: u64 = all().map(|load| u64::from(load.open)).sum();
    let limits = || all().map(|load| u64::from(load.max));
    let left = limits().sum::<u64>() - limits().max()?;
    is_near(open, left).then(|| {
        format!("the servers have {open} connections, and would admit {left} after the loss of one")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortage_counts_the_loss_of_the_largest_server() {
        for (loads, member_count, expected) in [
            (&[(79, 100)][..], 1, None),
            (&[(80, 100)], 1, Some("has 80 connections, and admits 100")),
            (&[(53, 100), (53, 100), (53, 100)], 3, None),
            (
                &[(53, 100), (53, 100), (54, 100)],
                3,
                Some("have 160 connections, and would admit 200"),
            ),
            (
                &[(1, 100), (1, 100), (158, 9_000)],
                3,
                Some("would admit 200"),
            ),
            // One of the three is already lost.
            (&[(79, 100), (79, 100)], 3, None),
            (&[(80, 100), (79, 100)], 3, Some("and admits 100")),
        ] {
            let loads = Vec::from_iter(loads.iter().map(|&(open, max)| Load { open, max }));
            let cause = shortage(loads[0], &loads[1..], member_count, BEGINS_AT);
            assert_eq!(cause.is_some(), expected.is_some(), "{cause:?}");
            let cause = cause.unwrap_or_default();
            assert!(cause.contains(expected.unwrap_or_default()), "{cause}");
        }
    }
}
