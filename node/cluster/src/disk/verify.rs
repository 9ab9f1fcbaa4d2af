//! Reads the whole store in the background, so that a damaged file is detected before a snapshot or
//! the next start needs it.

use std::sync::Arc;
use std::time::Duration;

use chancery_base::environment::Stopwatch;
use chancery_raft_store::store::{Column, Store, StoreError};

use crate::Consensus;

/// Pause between two passes.
const INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Rows per read.
const ROWS: usize = 64;
/// It pauses this many times as long as it reads, so that it takes at most a tenth of a core.
const REST: u32 = 9;

/// Reads every row after each start and once a day. The store compares checksums. A damaged file
/// ends the node.
pub async fn verify(store: Arc<dyn Store>, consensus: Consensus) {
    loop {
        let watch = Stopwatch::start();
        match pass(&store).await {
            Ok(()) => tracing::info!(took = ?watch.elapsed(), "verified all files of the store"),
            Err(error) => {
                consensus.end(format!(
                    "a file of the store is damaged: {}",
                    error.advised()
                ));
                return;
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn pass(store: &Arc<dyn Store>) -> Result<(), StoreError> {
    for column in Column::ALL {
        let mut from = Vec::new();
        loop {
            let watch = Stopwatch::start();
            let reader = Arc::clone(store);
            let read = tokio::task::spawn_blocking(move || next(&*reader, column, &from)).await;
            // The thread panicked, which the panic hook has logged, or the runtime is stopping.
            let Ok(read) = read else { return Ok(()) };
            let Some(next) = read? else { break };
            from = next;
            tokio::time::sleep(watch.elapsed() * REST).await;
        }
    }
    Ok(())
}

/// Reads some rows from `from` on, and returns the key after them, if there are more.
fn next(store: &dyn Store, column: Column, from: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
    let mut rows = store.scan(column, from, None, ROWS)?;
    let last = rows.pop().map(|(mut key, _)| {
        key.push(0);
        key
    });
    Ok(last)
}
