//! Returns the free memory of glibc's allocator to the kernel.
//!
//! RocksDB and PKCS#11 modules allocate from glibc, which has up to eight arenas for each core and
//! only shrinks one at its end. The runtime's threads take turns at the store. So in time every
//! arena would grow to the size of RocksDB's buffers and caches, and stay that large.

// Neither the standard library nor rustix has `malloc_trim` or `mallopt`.
#![allow(unsafe_code)]

use std::ffi::c_int;
use std::time::Duration;

const TRIM_INTERVAL: Duration = Duration::from_secs(5);
/// Parameters of `mallopt`, from `malloc.h`.
const M_TRIM_THRESHOLD: c_int = -1;
const M_MMAP_THRESHOLD: c_int = -3;
/// glibc's initial value of both.
const THRESHOLD_BYTES: c_int = 128 << 10;

// SAFETY: they take numbers and the allocator's locks, and change no memory that is in use.
unsafe extern "C" {
    safe fn malloc_trim(pad: usize) -> c_int;
    safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
}

pub(super) async fn keep_trimmed() {
    // `malloc_trim` leaves the end of a thread's arena alone. Unless these are set, that end may
    // keep twice the size of the largest block that the process has freed.
    for parameter in [M_TRIM_THRESHOLD, M_MMAP_THRESHOLD] {
        mallopt(parameter, THRESHOLD_BYTES);
    }
    loop {
        chancery_base::environment::next_tick(TRIM_INTERVAL).await;
        // This fails only while the runtime shuts down.
        let _ = tokio::task::spawn_blocking(|| malloc_trim(0)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `cargo test` runs both tests in one process.
    static ALONE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

    fn resident_mebibytes() -> usize {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let (_, rest) = status.split_once("RssAnon:").unwrap();
        let kibibytes: usize = rest.split_whitespace().next().unwrap().parse().unwrap();
        kibibytes >> 10
    }

    #[tokio::test(start_paused = true)]
    async fn keep_trimmed_free_blocks_between_used_ones_are_returned() {
        let _alone = ALONE.lock().await;
        // 256 MiB, in blocks that are too small for a mapping of their own.
        let blocks: Vec<_> = (0..4096).map(|_| vec![1u8; 64 << 10]).collect();
        let used: Vec<_> = blocks.into_iter().step_by(64).collect();
        let before = resident_mebibytes();
        let _ = tokio::time::timeout(2 * TRIM_INTERVAL, keep_trimmed()).await;
        let after = resident_mebibytes();
        assert!(after + 128 < before, "{before} MiB, then {after} MiB");
        std::hint::black_box(used);
    }

    #[tokio::test(start_paused = true)]
    async fn keep_trimmed_free_blocks_at_the_end_of_an_arena_are_returned() {
        let _alone = ALONE.lock().await;
        let trim = || tokio::time::timeout(2 * TRIM_INTERVAL, keep_trimmed());
        let _ = trim().await;
        let thread = std::thread::spawn(|| {
            // By default, glibc then keeps twice this size at the end of each arena.
            drop(std::hint::black_box(vec![1u8; 31 << 20]));
            std::hint::black_box(vec![1u8; 30 << 20])
        });
        let block = thread.join().unwrap();
        let before = resident_mebibytes();
        drop(block);
        let _ = trim().await;
        let after = resident_mebibytes();
        assert!(after + 20 < before, "{before} MiB, then {after} MiB");
    }
}
