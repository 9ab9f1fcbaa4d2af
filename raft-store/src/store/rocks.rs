//! The only module that uses RocksDB.

use std::fs::Permissions;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType,
    DBRecoveryMode, Direction, IteratorMode, Options, ReadOptions, WriteBatch, WriteOptions,
};

use super::tail::TrailingZeros;
use super::{Batch, Column, Durability, EngineError, Op, Reader, Row, Store, StoreError};

/// Bits of a file's filter for each key: one lookup in a hundred reads the file although it does
/// not have the key.
const FILTER_BITS: f64 = 10.0;
/// A scan for more rows reads through a whole table. Its blocks are not read again soon, so they
/// stay out of the cache.
const CACHED_SCAN_ROWS_MAX: usize = 1_000;
/// A start replays the write-ahead log. With fewer bytes than this, that takes under 0.1 s.
const REPLAYED_BYTES_MAX: u64 = 8 << 20;
/// About what a write batch needs for the kind, the column and the lengths of a change.
const OP_HEADER_BYTES: usize = 12;

/// Bytes of a write buffer of the tables. Their keys are random, so smaller files would need more
/// compactions.
const STATE_BUFFER_BYTES: usize = 32 << 20;
/// Such a buffer is one allocation, and is flushed when three quarters of it are used. The system's
/// allocator returns a block of more than 32 MiB to the kernel, but keeps smaller ones in the arena
/// of each thread that wrote.
const STATE_BLOCK_BYTES: usize = 40 << 20;
// With a block of 2.5 times the buffer's size, RocksDB would flush after every write.
const _: () = assert!(STATE_BLOCK_BYTES < 2 * STATE_BUFFER_BYTES);
/// Bytes of cached blocks of the tables, for both columns together. Most lookups are answered from
/// the directory, and the kernel caches the files.
const STATE_CACHE_BYTES: usize = 4 << 20;
/// Bytes of a write buffer of the other columns, and of their common cache. Their rows are written
/// in order, and read soon afterwards or never.
const LOG_BUFFER_BYTES: usize = 4 << 20;
const LOG_CACHE_BYTES: usize = 1 << 20;

/// A [`Store`] in a RocksDB directory.
pub struct RocksStore {
    db: DB,
}

impl RocksStore {
    /// Creates a new store; fails if there is one at `path` already, or the remains of one.
    pub fn create(path: &Path) -> Result<Self, StoreError> {
        if path.read_dir().is_ok_and(|mut rest| rest.next().is_some()) {
            return Err(StoreError::corrupt(format!(
                "{} is not empty: a new store is only created in an empty directory",
                path.display()
            )));
        }
        make_private(path)?;
        let mut options = Self::options();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_error_if_exists(true);
        Self::open_with(path, &options)
    }

    /// Opens an existing store; never creates one.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        // RocksDB would create the directory before it reports that there is no store.
        if !path.join("CURRENT").is_file() {
            return Err(StoreError::corrupt(format!(
                "there is no store at {}",
                path.display()
            )));
        }
        make_private(path)?;
        let refused = match Self::open_with(path, &Self::options()) {
            Err(error) if error.to_string().contains("Corruption") => error,
            opened => return opened.map_err(|error| naming_files(error, path)),
        };
        if let Ok(Some(zeros)) = TrailingZeros::cut(path) {
            if let Ok(store) = Self::open_with(path, &Self::options()) {
                zeros.report();
                return Ok(store);
            }
            zeros.restore().map_err(|cause| StoreError::Engine {
                operation: "open",
                cause: EngineError(format!("a write-ahead log cannot be restored: {cause}")),
            })?;
        }
        Err(naming_files(refused, path))
    }

    /// Opens the store of a node that may be running, and changes no file. Later writes of that node are not visible.
    pub fn open_read_only(path: &Path) -> Result<Self, StoreError> {
        let columns = Column::ALL.map(Column::name);
        let db = DB::open_cf_for_read_only(&Self::options(), path, columns, false);
        Ok(Self {
            db: db.map_err(engine("open"))?,
        })
    }

    fn options() -> Options {
        let mut options = Options::default();
        options.set_paranoid_checks(true);
        // In the default mode, RocksDB opens after a flipped bit in the middle of the write-ahead
        // log, and silently drops everything after it. This mode only tolerates an incomplete end.
        options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
        // Detects a missing write-ahead log file, unless it is the newest.
        options.set_track_and_verify_wals_in_manifest(true);
        options.set_compression_type(DBCompressionType::Lz4);
        // A start needs about as much free disk space: the node's disk reserve accounts for it.
        options.set_max_total_wal_size(128 << 20);
        options.set_max_open_files(512);
        options.set_keep_log_file_num(4);
        // By default, the file LOG grows until the next start, and the manifest to 1 GiB.
        options.set_max_log_file_size(2 << 20);
        options.set_max_manifest_file_size(8 << 20);
        options
    }

    fn open_with(path: &Path, options: &Options) -> Result<Self, StoreError> {
        let state_cache = Cache::new_lru_cache(STATE_CACHE_BYTES);
        let log_cache = Cache::new_lru_cache(LOG_CACHE_BYTES);
        let columns = Column::ALL.map(|c| {
            let mut column = Options::default();
            column.set_compression_type(DBCompressionType::Lz4);
            let mut blocks = BlockBasedOptions::default();
            if matches!(c, Column::StateA | Column::StateB) {
                // Commands mostly look for rows that do not exist yet. Filters answer that without
                // reading the files.
                blocks.set_bloom_filter(FILTER_BITS, false);
                blocks.set_block_cache(&state_cache);
                column.set_write_buffer_size(STATE_BUFFER_BYTES);
                column.set_arena_block_size(STATE_BLOCK_BYTES);
            } else {
                blocks.set_block_cache(&log_cache);
                column.set_write_buffer_size(LOG_BUFFER_BYTES);
            }
            column.set_block_based_table_factory(&blocks);
            ColumnFamilyDescriptor::new(c.name(), column)
        });
        let db = DB::open_cf_descriptors(options, path, columns).map_err(engine("open"))?;
        Ok(Self { db })
    }

    fn handle(&self, column: Column) -> Result<&ColumnFamily, StoreError> {
        self.db
            .cf_handle(column.name())
            .ok_or_else(|| StoreError::corrupt(format!("no column {}", column.name())))
    }

    fn read(
        &self,
        mut options: ReadOptions,
        column: Column,
        from: &[u8],
        until: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, StoreError> {
        let mut rows = Vec::new();
        options.fill_cache(limit <= CACHED_SCAN_ROWS_MAX);
        if let Some(until) = until {
            // Without the bound, RocksDB would step over all removed rows after it.
            options.set_iterate_upper_bound(until);
        }
        let mode = IteratorMode::From(from, Direction::Forward);
        // The iterator returns its status as the last item: if a block cannot be read, the scan
        // fails instead of returning fewer rows.
        for row in self.db.iterator_cf_opt(self.handle(column)?, options, mode) {
            if rows.len() >= limit {
                break;
            }
            let (key, value) = row.map_err(engine("scan"))?;
            rows.push((key.into_vec(), value.into_vec()));
        }
        Ok(rows)
    }
}

impl Reader for RocksStore {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.db
            .get_cf(self.handle(column)?, key)
            .map_err(engine("get"))
    }

    fn scan(
        &self,
        column: Column,
        from: &[u8],
        until: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, StoreError> {
        self.read(ReadOptions::default(), column, from, until, limit)
    }

    fn last(&self, column: Column) -> Result<Option<Row>, StoreError> {
        let row = self
            .db
            .iterator_cf(self.handle(column)?, IteratorMode::End)
            .next();
        let row = row.transpose().map_err(engine("scan"))?;
        Ok(row.map(|(key, value)| (key.into_vec(), value.into_vec())))
    }
}

/// A consistent view of the store.
struct ConsistentView<'a> {
    store: &'a RocksStore,
    snapshot: rocksdb::Snapshot<'a>,
}

impl Reader for ConsistentView<'_> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.snapshot
            .get_cf(self.store.handle(column)?, key)
            .map_err(engine("get"))
    }

    fn scan(
        &self,
        column: Column,
        from: &[u8],
        until: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, StoreError> {
        let mut options = ReadOptions::default();
        options.set_snapshot(&self.snapshot);
        self.store.read(options, column, from, until, limit)
    }

    fn last(&self, column: Column) -> Result<Option<Row>, StoreError> {
        let row = self
            .snapshot
            .iterator_cf(self.store.handle(column)?, IteratorMode::End)
            .next();
        let row = row.transpose().map_err(engine("scan"))?;
        Ok(row.map(|(key, value)| (key.into_vec(), value.into_vec())))
    }
}

impl Store for RocksStore {
    fn write(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        let bytes = batch.ops.iter().map(|op| match op {
            Op::Put(_, key, more) | Op::DeleteRange(_, key, more) => {
                OP_HEADER_BYTES + key.len() + more.len()
            }
            Op::Delete(_, key) => OP_HEADER_BYTES + key.len(),
        });
        let mut writes = WriteBatch::with_capacity_bytes(bytes.sum());
        for op in &batch.ops {
            match op {
                Op::Put(column, key, value) => writes.put_cf(self.handle(*column)?, key, value),
                Op::Delete(column, key) => writes.delete_cf(self.handle(*column)?, key),
                Op::DeleteRange(column, from, until) => {
                    writes.delete_range_cf(self.handle(*column)?, from, until)
                }
            }
        }
        let mut options = WriteOptions::default();
        options.set_sync(durability == Durability::Synced);
        self.db.write_opt(writes, &options).map_err(engine("write"))
    }

    fn with_view(
        &self,
        ready: &mut dyn FnMut(),
        read: &mut dyn FnMut(&dyn Reader) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let moment = ConsistentView {
            store: self,
            snapshot: self.db.snapshot(),
        };
        ready();
        read(&moment)
    }

    /// Writes the tables in memory to files, so that the write-ahead log is not needed.
    fn prepare_restart(&self) -> Result<(), StoreError> {
        let logs = write_ahead_logs(self.db.path()).filter_map(|file| file.metadata().ok());
        let bytes: u64 = logs.map(|log| log.len()).sum();
        if bytes > REPLAYED_BYTES_MAX {
            for column in Column::ALL {
                let flushed = self.db.flush_cf(self.handle(column)?);
                flushed.map_err(engine("flush"))?;
            }
        }
        Ok(())
    }

    /// Errors of flushes and compactions would otherwise stay hidden until the next write.
    fn check(&self) -> Result<(), StoreError> {
        let failed = self
            .db
            .property_int_value(rocksdb::properties::BACKGROUND_ERRORS)
            .map_err(engine("check"))?;
        if failed.unwrap_or(0) == 0 {
            return Ok(());
        }
        let operation = "a background flush or compaction";
        // RocksDB returns that error for every later write.
        self.db
            .write(rocksdb::WriteBatch::default())
            .map_err(engine(operation))?;
        Err(StoreError::Engine {
            operation,
            cause: EngineError("see the file LOG in the store's directory".into()),
        })
    }
}

/// RocksDB creates files that everybody may read. So only the owner may enter the directory,
/// whatever the mode of its parent.
fn make_private(path: &Path) -> Result<(), StoreError> {
    let made = std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .and_then(|()| std::fs::set_permissions(path, Permissions::from_mode(0o700)));
    made.map_err(|cause| StoreError::Engine {
        operation: "open",
        cause: EngineError(format!("{}: {cause}", path.display())),
    })
}

/// RocksDB does not report which write-ahead log file is damaged: adds the names of all of them.
fn naming_files(error: StoreError, path: &Path) -> StoreError {
    let StoreError::Engine { operation, cause } = error else {
        return error;
    };
    let EngineError(mut text) = cause;
    if text.contains("Corruption") && !text.contains(&*path.to_string_lossy()) {
        let mut logs: Vec<String> = write_ahead_logs(path)
            .map(|file| file.display().to_string())
            .collect();
        logs.sort();
        text.push_str(&format!(" (in a write-ahead log: {})", logs.join(", ")));
    }
    StoreError::Engine {
        operation,
        cause: EngineError(text),
    }
}

fn write_ahead_logs(path: &Path) -> impl Iterator<Item = PathBuf> {
    let files = path.read_dir().into_iter().flatten().flatten();
    files
        .map(|file| file.path())
        .filter(|file| file.extension().is_some_and(|e| e == "log"))
}

fn engine(operation: &'static str) -> impl Fn(rocksdb::Error) -> StoreError {
    move |error| StoreError::Engine {
        operation,
        cause: EngineError(error.into_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn prepare_restart_large_write_ahead_log_leaves_nothing_to_replay() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("store");
        let log_bytes = || -> u64 {
            let files = path.read_dir().unwrap().map(Result::unwrap);
            let logs = files.filter(|file| file.path().extension().is_some_and(|e| e == "log"));
            logs.map(|file| file.metadata().unwrap().len()).sum()
        };
        let store = RocksStore::create(&path).unwrap();
        let write = |column, bytes| {
            let mut batch = Batch::default();
            batch.put(column, "key", vec![7; bytes]);
            store.write(batch, Durability::Synced).unwrap();
            store.prepare_restart().unwrap();
        };
        write(Column::Raft, 100);
        assert!(log_bytes() > 100);
        write(Column::StateA, 9 << 20);
        drop(store);
        assert_eq!(log_bytes(), 0);
        let store = RocksStore::open(&path).unwrap();
        assert_eq!(store.get(Column::Raft, b"key").unwrap(), Some(vec![7; 100]));
    }

    #[test]
    fn write_to_tables_flushes_only_a_full_buffer() {
        let dir = tempfile::tempdir().unwrap();
        let store = RocksStore::create(&dir.path().join("store")).unwrap();
        let write_mebibytes = |keys: std::ops::Range<u32>| {
            for key in keys {
                let mut batch = Batch::default();
                for part in 0..1024u32 {
                    batch.put(Column::StateA, (key << 10 | part).to_be_bytes(), [7; 1000]);
                }
                store.write(batch, Durability::Buffered).unwrap();
            }
            let column = store.handle(Column::StateA).unwrap();
            let rows = rocksdb::properties::NUM_ENTRIES_ACTIVE_MEM_TABLE;
            store
                .db
                .property_int_value_cf(column, rows)
                .unwrap()
                .unwrap()
        };
        assert_eq!(write_mebibytes(0..24), 24 << 10);
        assert!(write_mebibytes(24..36) < 12 << 10);
    }

    #[test]
    fn create_denies_access_to_other_users() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("store");
        drop(RocksStore::create(&path).unwrap());
        let mode = || fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(), 0o700);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        drop(RocksStore::open(&path).unwrap());
        assert_eq!(mode(), 0o700);
    }
}
