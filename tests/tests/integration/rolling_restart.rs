//! Restarts node after node under load. `tests/parts/upgrade` does that with two versions, and `samples`
//! tests data that earlier versions wrote.

use chancery_tests::cluster::{Cluster, Options};
use chancery_tests::load::{Load, nothing_is_lost};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restart_under_load_fails_no_call() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options::default())?;
    let load = Load::start(&cluster).await?;
    for id in ["1", "2", "3"].repeat(3) {
        cluster.restart(id, &[])?;
        load.knows(cluster.nodes().to_vec());
    }
    let done = load.end().await?;
    nothing_is_lost(&cluster, cluster.nodes(), &done).await?;
    println!(
        "three rolling restarts: {} writes and {} signatures, failed after retries 0",
        done.written.len(),
        done.signed
    );
    Ok(())
}
