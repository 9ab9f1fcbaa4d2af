//! Which checkpoints of audit logs a parent keeps.

use std::sync::Arc;

use chancery_api::chancery::audit::v1::Checkpoint;
use chancery_audit_log::write::{Log, Retention};
use chancery_audit_log::{Events, LogName, SigningKey, Timestamp, Writer};

use super::*;

/// A checkpoint of a new log of a node of [`DEPARTMENT`]. Its key is derived from `secret`.
fn checkpoint(node: u64, secret: &str, name: LogName) -> anyhow::Result<Checkpoint> {
    let (directory, cluster) = (tempfile::tempdir()?, DEPARTMENT.to_owned());
    let signer = SigningKey::derive(Writer { cluster, node }, secret.as_bytes());
    let key = signer.public().to_string();
    let retention = Retention {
        bytes: 1 << 30,
        age: Duration::MAX,
    };
    let log = Log::new(directory.path(), name, Arc::new(signer), retention);
    let mut events = Events::default();
    events.add("test").field("node", node);
    log.append(Timestamp::from_seconds(1_767_225_600), &events)?;
    log.sign()?;
    let note = log.checkpoint().context("no checkpoint")?.to_string();
    Ok(Checkpoint { note, key })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attach_with_the_id_of_a_sibling_adds_no_forged_checkpoint() -> anyhow::Result<()> {
    let (cluster, agent) = parent_with_agent().await?;
    let node = &cluster.nodes()[0];
    // Waits until the parent has kept the last checkpoint. Returns all that it keeps.
    let report = async |path: &str, audit_checkpoints: Vec<Checkpoint>| {
        let last = audit_checkpoints.last().context("no checkpoint")?;
        let last = Value::from(last.note.as_str()).to_string();
        let request = AttachRequest {
            audit_checkpoints,
            ..attach_request(&[])
        };
        let child = Child::below(&cluster, &agent, path, DEPARTMENT).await?;
        let _attached = child.attach_with(node, request).await??;
        eventually("the checkpoint", LIMIT, || async {
            let kept = text(&cluster.cli(node, &["audit", "export", "-log", "checkpoints"])?);
            Ok(kept.contains(&last).then_some(kept))
        })
        .await
    };
    report("/payments", vec![checkpoint(1, "real", LogName::Admin)?]).await?;

    // One for a real node, and one for a node that does not exist.
    let forged = [
        checkpoint(1, "forged", LogName::Admin)?,
        checkpoint(9, "forged", LogName::Admin)?,
    ];
    // A cluster that gets another SPIFFE ID keeps its keys.
    let real = checkpoint(1, "real", LogName::Issuance)?;
    let kept = report("/sales", [&forged[..], &[real]].concat()).await?;

    ensure!(!forged.iter().any(|one| kept.contains(&one.key)), "{kept}");
    let condition = cluster.condition(node, "audit_checkpoints_refused").await?;
    let cause = condition["cause"].to_string();
    ensure!(
        cause.contains("/sales") && cause.contains("/payments"),
        "{cause}"
    );
    Ok(())
}
