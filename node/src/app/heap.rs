//! Returns the free memory of glibc's allocator to the kernel.
//!
//! RocksDB and PKCS#11 modules allocate from glibc, which has up to eight arenas for each core and
//! only shrinks one at its end. The runtime's threads take turns at the store. So in time every
//! arena would grow to the size of RocksDB's buffers and caches, and stay that large.

// Neither the standard library nor rustix has `malloc_trim`.
#![allow(unsafe_code)]

use std::time::Duration;

const TRIM_INTERVAL: Duration = Duration::from_secs(5);

// SAFETY: takes a number, and only changes memory that is not in use.
unsafe extern "C" {
    safe fn malloc_trim(pad: usize) -> std::ffi::c_int;
}

pub(super) async fn keep_trimmed() {
    loop {
        tokio::time::sleep(TRIM_INTERVAL).await;
        // This fails only while the runtime shuts down.
        let _ = tokio::task::spawn_blocking(|| malloc_trim(0)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resident_mebibytes() -> usize {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let (_, rest) = status.split_once("RssAnon:").unwrap();
        let kibibytes: usize = rest.split_whitespace().next().unwrap().parse().unwrap();
        kibibytes >> 10
    }

    #[tokio::test(start_paused = true)]
    async fn keep_trimmed_free_blocks_between_used_ones_are_returned() {
        // 256 MiB, in blocks that are too small for a mapping of their own.
        let blocks: Vec<_> = (0..4096).map(|_| vec![1u8; 64 << 10]).collect();
        let used: Vec<_> = blocks.into_iter().step_by(64).collect();
        let before = resident_mebibytes();
        let _ = tokio::time::timeout(2 * TRIM_INTERVAL, keep_trimmed()).await;
        let after = resident_mebibytes();
        assert!(after + 128 < before, "{before} MiB, then {after} MiB");
        std::hint::black_box(used);
    }
}
