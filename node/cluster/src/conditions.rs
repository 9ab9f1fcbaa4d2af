//! Conditions in the answers to status requests.

use chancery_api::chancery::cluster::v1 as api;

/// The conditions of this process, as node `me` reports them at `now_unix_ms`.
pub fn own(me: u64, now_unix_ms: i64) -> Vec<api::Condition> {
    let conditions = chancery_conditions::current().into_iter();
    conditions
        .map(|condition| {
            let age_ms = i64::try_from(condition.age.as_millis()).unwrap_or(i64::MAX);
            api::Condition {
                name: condition.kind.name.into(),
                severity: condition.kind.severity.as_str().into(),
                subject: condition.subject,
                since: now_unix_ms.saturating_sub(age_ms).div_euclid(1_000),
                cause: condition.cause,
                remedy: condition.kind.remedy.into(),
                runbook: format!("docs/{}", condition.kind.runbook),
                node_ids: vec![me.to_string()],
            }
        })
        .collect()
}
