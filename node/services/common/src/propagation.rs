//! Waits until a change that removes rights is applied on every node.
//!
//! A partitioned node, even one that was removed from the cluster, continues with its old state
//! until that is older than `stale_issuance_limit`. A call that removes rights therefore returns
//! when every recently seen member has applied the change, or after `WAIT_MAX`, with these
//! headers:
//!
//! | metadata | meaning |
//! | --- | --- |
//! | `chancery-holds-everywhere` | `true` if every member has applied it |
//! | `chancery-holds-by` | Unix second by which it is in effect everywhere, if clock rates differ by no more than [`chancery_base::environment::with_clock_drift`] allows for |
//! | `chancery-missing` | IDs of the nodes that have not confirmed it, such as `2, 3` |
//!
//! Stock clients ignore them.

use std::time::Duration;

use chancery_cluster::state_handle::StateHandle;
use chancery_cluster::status::Holds;
use tonic::Response;
use tonic::metadata::MetadataMap;

const WAIT_MAX: Duration = Duration::from_secs(1);

/// Waits for the members to apply the last write of this call, and adds the headers to the
/// response.
pub async fn wait<T>(state: &StateHandle, mut response: Response<T>) -> Response<T> {
    // The write has returned, so its log index is not higher than this one.
    let index = state.registry().applied_index();
    let stale_limit = state.stale_limit();
    let holds = state
        .members()
        .applied_everywhere(index, WAIT_MAX, stale_limit);
    let holds = holds.await;
    let now_ms = state.consensus().clock().now_unix_ms();
    add_metadata(response.metadata_mut(), &holds, now_ms, stale_limit);
    response
}

/// From the headers of [`wait`]: the Unix second until which a node may act on its old state. `None` if every node has
/// applied the change.
pub fn pending_until(metadata: &MetadataMap) -> Option<i64> {
    metadata.get("chancery-missing")?;
    metadata
        .get("chancery-holds-by")?
        .to_str()
        .ok()?
        .parse()
        .ok()
}

fn add_metadata(metadata: &mut MetadataMap, holds: &Holds, now_ms: i64, stale_limit: Duration) {
    let after = holds.after(stale_limit).as_millis();
    let by_ms = now_ms.saturating_add(i64::try_from(after).unwrap_or(i64::MAX));
    if !holds.everywhere {
        let missing: Vec<_> = holds.missing.iter().map(u64::to_string).collect();
        insert_header(metadata, "chancery-missing", &missing.join(", "));
    }
    // Rounded up: it may not be in effect during the second before.
    let by = by_ms.saturating_add(999).div_euclid(1000);
    insert_header(metadata, "chancery-holds-by", &by.to_string());
    insert_header(
        metadata,
        "chancery-holds-everywhere",
        if holds.everywhere { "true" } else { "false" },
    );
}

fn insert_header(metadata: &mut MetadataMap, name: &'static str, value: &str) {
    let value = value
        .parse()
        .expect("digits, commas and spaces are header characters");
    metadata.insert(name, value);
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn metadata_of(holds: &Holds, limit: Duration) -> [Option<String>; 3] {
        let mut metadata = MetadataMap::new();
        add_metadata(&mut metadata, holds, 1_000_001, limit);
        [
            "chancery-holds-everywhere",
            "chancery-holds-by",
            "chancery-missing",
        ]
        .map(|name| Some(metadata.get(name)?.to_str().unwrap().to_owned()))
    }

    #[test]
    fn add_metadata_applied_everywhere_holds_now() {
        let holds = Holds {
            everywhere: true,
            missing: vec![],
        };
        let headers = metadata_of(&holds, Duration::from_secs(600));
        assert_eq!(headers, [Some("true".into()), Some("1001".into()), None]);
    }

    #[test]
    fn add_metadata_missing_nodes_hold_after_stale_limit() {
        let holds = Holds {
            everywhere: false,
            missing: vec![2, 3],
        };
        let headers = metadata_of(&holds, Duration::from_secs(600));
        assert_eq!(
            headers,
            [
                Some("false".into()),
                Some("1751".into()),
                Some("2, 3".into())
            ]
        );
        let strict = metadata_of(&holds, Duration::ZERO);
        assert_eq!(strict[1], Some("1002".into()));
    }
}
