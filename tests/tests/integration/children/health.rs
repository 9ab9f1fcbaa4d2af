//! Which health report a parent's metrics show.

use chancery_api::chancery::cluster::v1::ClusterReport;
use chancery_api::chancery::department::v1::{self as department, estate_client::EstateClient};

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_with_the_id_of_a_sibling_hides_no_failure() -> anyhow::Result<()> {
    let (cluster, agent) = parent_with_agent().await?;
    let node = &cluster.nodes()[0];
    let gauge = |id: &str| {
        node.metric(|series| series.starts_with("chancery_child_health") && series.contains(id))
    };

    for (path, health) in [("/payments", "critical"), ("/sales", "healthy")] {
        let child = Child::below(&cluster, &agent, path, DEPARTMENT).await?;
        let _attached = child.attach(node, &[]).await??;
        // The gauge of the last cluster shows that the parent has read the whole report.
        let clusters = [
            (DEPARTMENT, health),
            (DEPARTMENT, health),
            (path, "warning"),
        ];
        let clusters = clusters.map(|(id, health)| ClusterReport {
            cluster_id: id.into(),
            health: health.into(),
            ..ClusterReport::default()
        });
        let request = department::AttachRequest {
            clusters: clusters.into(),
            ..Default::default()
        };
        let (sender, requests) = mpsc::channel(1);
        sender.send(request).await?;
        let mut client = EstateClient::new(child.caller.connect(&node.api).await?);
        let _responses = client.attach(ReceiverStream::new(requests)).await?;
        eventually("the report", LIMIT, || async {
            Ok((gauge(path)? > 0.0).then_some(()))
        })
        .await?;

        let shown = gauge(DEPARTMENT)?;
        ensure!((shown - 2.0).abs() < 0.5, "{shown} after {path} reported");
    }
    Ok(())
}
