//! The departments' quotas of changes. Each node counts the calls that it receives.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chancery_base::lock;
use chancery_base::token_bucket::Bucket;
use chancery_conditions::catalogue::departments::DEPARTMENT_CHANGES_LIMITED;
use chancery_raft_store::command::{Breach, Rule};

const HOUR: Duration = Duration::from_secs(3_600);

/// By department and quota, so that a raised quota applies at once. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChangeQuotas(Arc<Mutex<BTreeMap<(String, u32), Bucket>>>);

impl ChangeQuotas {
    /// An hour's worth may be used at once. A larger command passes if nothing is used.
    pub(crate) fn take(
        &self,
        department: &str,
        count: u32,
        quota: u32,
        now: Duration,
    ) -> Result<(), Breach> {
        let (mut buckets, cost) = (lock(&self.0), HOUR * count / quota);
        buckets.retain(|_, bucket| bucket.full_at() > now);
        let bucket = buckets.entry((department.to_owned(), quota)).or_default();
        bucket
            .take(cost, cost.max(HOUR), now, Duration::ZERO)
            .map(drop)
            .map_err(|wait| {
                let breach = Breach::new(
                    Rule::Changes,
                    department,
                    &(wait.as_secs() + 1).to_string(),
                    quota,
                );
                DEPARTMENT_CHANGES_LIMITED.note(department, &breach);
                breach
            })
    }
}
