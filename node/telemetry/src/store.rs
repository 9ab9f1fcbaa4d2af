//! A store that measures its synced writes.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use chancery_conditions::catalogue::server::DISK_SLOW;
use chancery_raft_store::store::{Batch, Column, Durability, Reader, Row, Store, StoreError};

use chancery_base::environment::Stopwatch;

/// Measures the time of synced writes, including failed ones.
#[derive(Debug)]
pub struct MeteredStore<S> {
    inner: S,
}

impl<S: Store> MeteredStore<S> {
    /// Measures the writes of `inner`.
    pub fn new(inner: S) -> Self {
        Self { inner }
    }
}

impl<S: Store> Reader for MeteredStore<S> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.inner.get(column, key)
    }

    fn scan(
        &self,
        column: Column,
        from: &[u8],
        until: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, StoreError> {
        self.inner.scan(column, from, until, limit)
    }

    fn last(&self, column: Column) -> Result<Option<Row>, StoreError> {
        self.inner.last(column)
    }
}

/// Raises a condition after three slow syncs in a row, or two very slow ones: an election has no more.
fn note_slow_sync(elapsed: Duration) {
    const SLOW: Duration = Duration::from_millis(100);
    const VERY_SLOW: Duration = Duration::from_millis(400);
    const LIMIT: u32 = 6;
    static SCORE: AtomicU32 = AtomicU32::new(0);
    if elapsed < SLOW {
        if SCORE.swap(0, Ordering::Relaxed) >= LIMIT {
            DISK_SLOW.clear("");
        }
        return;
    }
    let weight = LIMIT / if elapsed < VERY_SLOW { 3 } else { 2 };
    if SCORE.fetch_add(weight, Ordering::Relaxed) >= LIMIT - weight {
        let cause = format_args!("a synced write took {} ms", elapsed.as_millis());
        DISK_SLOW.note("", cause);
    }
}

impl<S: Store> Store for MeteredStore<S> {
    fn write(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        match durability {
            Durability::Buffered => self.inner.write(batch, durability),
            Durability::Synced => {
                let watch = Stopwatch::start();
                let outcome = self.inner.write(batch, durability);
                let elapsed = watch.elapsed();
                super::fsync(elapsed);
                note_slow_sync(elapsed);
                outcome
            }
        }
    }

    fn with_view(
        &self,
        ready: &mut dyn FnMut(),
        read: &mut dyn FnMut(&dyn Reader) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.inner.with_view(ready, read)
    }

    fn wait_for_room(&self) -> Result<(), StoreError> {
        self.inner.wait_for_room()
    }

    fn prepare_restart(&self) -> Result<(), StoreError> {
        self.inner.prepare_restart()
    }

    fn check(&self) -> Result<(), StoreError> {
        self.inner.check()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;
    use crate::recorder;

    /// A store that records all calls.
    #[derive(Default)]
    struct RecordingStore(Mutex<Vec<String>>);

    impl RecordingStore {
        fn note(&self, line: String) {
            self.0.lock().unwrap().push(line);
        }
    }

    impl Reader for RecordingStore {
        fn get(&self, column: Column, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
            self.note(format!("get {} {key:?}", column.name()));
            Ok(Some(vec![7]))
        }
        fn scan(
            &self,
            column: Column,
            from: &[u8],
            until: Option<&[u8]>,
            limit: usize,
        ) -> Result<Vec<Row>, StoreError> {
            self.note(format!("scan {} {from:?} {until:?} {limit}", column.name()));
            Ok(vec![(vec![1], vec![2])])
        }
        fn last(&self, column: Column) -> Result<Option<Row>, StoreError> {
            self.note(format!("last {}", column.name()));
            Ok(None)
        }
    }

    impl Store for RecordingStore {
        fn write(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
            self.note(format!("write {} {durability:?}", batch.ops.len()));
            if batch.ops.is_empty() {
                Err(StoreError::corrupt("empty batch"))
            } else {
                Ok(())
            }
        }
        fn with_view(
            &self,
            ready: &mut dyn FnMut(),
            read: &mut dyn FnMut(&dyn Reader) -> Result<(), StoreError>,
        ) -> Result<(), StoreError> {
            ready();
            read(self)
        }
    }

    #[test]
    fn write_measures_only_synced_writes_and_forwards_all_calls() {
        let recorder = recorder::builder().unwrap().build_recorder();
        let store = MeteredStore::new(RecordingStore::default());
        let mut batch = Batch::default();
        batch.put(Column::Raft, "vote", "1");
        metrics::with_local_recorder(&recorder, || {
            store.write(batch.clone(), Durability::Buffered).unwrap();
            assert!(
                !recorder
                    .handle()
                    .render()
                    .contains("chancery_fsync_seconds")
            );
            store.write(batch, Durability::Synced).unwrap();
            store
                .write(Batch::default(), Durability::Synced)
                .unwrap_err();
        });
        assert!(
            recorder
                .handle()
                .render()
                .contains("chancery_fsync_seconds_count 2")
        );
        assert_eq!(store.get(Column::Log, &[3]).unwrap(), Some(vec![7]));
        assert_eq!(
            store.scan(Column::Log, &[1], Some(&[2]), 5).unwrap().len(),
            1
        );
        let mut fixed = false;
        store
            .with_view(&mut || fixed = true, &mut |reader| {
                assert!(reader.last(Column::StateA)?.is_none());
                Ok(())
            })
            .unwrap();
        assert!(fixed);
        assert_eq!(
            *store.inner.0.lock().unwrap(),
            [
                "write 1 Buffered",
                "write 1 Synced",
                "write 0 Synced",
                "get log [3]",
                "scan log [1] Some([2]) 5",
                "last state-a"
            ]
        );
    }
}
