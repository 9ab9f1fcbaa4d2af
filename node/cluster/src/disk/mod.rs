//! Free space and stalls of the disk with the data directory.
//!
//! After a failed write the store refuses all others until it is opened again, and that needs free
//! space itself. So commands are refused while there is still some space ([`Disk::no_room`]), the
//! writes of the log wait when there is almost none ([`Gate`]), and a file reserves what a start
//! needs ([`Reserve`]). A leader whose disk is full hands leadership over ([`watch`]).

mod gate;
mod reserve;
mod verify;
mod watch;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub use gate::{Gate, GatedStore};
use reserve::free_bytes;
pub use reserve::{Reserve, make_room};
pub use verify::verify;
pub use watch::watch;

/// Free space that the node requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Margin {
    /// Below this, writes are refused.
    pub min_free: u64,
    /// Size of the reserve file; 0 for none.
    pub reserve: u64,
}

/// Largest floor: the store writes at most half of it at a time.
const FLOOR_MAX: u64 = 64 << 20;

impl Margin {
    /// Below this, nothing is written. It is a quarter of the margin, so that the log can continue
    /// for a while after commands are refused.
    fn floor(&self) -> u64 {
        (self.min_free / 4).min(FLOOR_MAX)
    }

    /// Whether free space is short. A missing reserve file counts as missing space: writes must not
    /// take what a start needs. Space that was short is enough again only an eighth above the
    /// margin, so that the state does not change with every write.
    fn is_short(&self, free: u64, reserve_held: bool, was_short: bool) -> bool {
        let missing = if reserve_held { 0 } else { self.reserve };
        let slack = if was_short { self.min_free / 8 } else { 0 };
        free < self.min_free.saturating_add(missing).saturating_add(slack)
    }
}

/// Free space and stalls of a disk. Cheap to clone.
#[derive(Clone)]
pub struct Disk {
    inner: Arc<Inner>,
}

struct Inner {
    data_dir: PathBuf,
    margin: Margin,
    reserve: Reserve,
    gate: Gate,
    stall_limit: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Message while free space is short.
    short: Option<String>,
    /// Message while too few voters have free space, so that this node must refuse writes if it
    /// leads.
    voters_short: Option<String>,
    stalled: bool,
}

impl Disk {
    /// The disk with `data_dir`. A synced write that takes longer than `stall_limit` is a stall.
    pub fn new(data_dir: &Path, margin: Margin, stall_limit: Duration) -> Self {
        Self {
            inner: Arc::new(Inner {
                data_dir: data_dir.to_path_buf(),
                margin,
                reserve: Reserve::new(data_dir, margin.reserve),
                gate: Gate::new(data_dir, margin.floor()),
                stall_limit,
                state: Mutex::default(),
            }),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        let state = &self.inner.state;
        state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Message with the free and the required space, while space is short on this node.
    pub fn short(&self) -> Option<String> {
        self.state().short.clone()
    }

    /// Delays the writes of the log while the disk is full.
    pub fn gate(&self) -> &Gate {
        &self.inner.gate
    }

    /// Why a leader must refuse writes, if it must. Measures now, because a disk may fill quickly.
    pub fn no_room(&self) -> Option<String> {
        // If that fails, the last measurement counts.
        let _ = self.look();
        let state = self.state();
        state.short.clone().or_else(|| state.voters_short.clone())
    }

    /// Why this node cannot apply commands, if it cannot.
    pub fn full(&self) -> Option<String> {
        if self.gate().has_room() {
            return None;
        }
        // If that fails, the last measurement counts.
        let _ = self.look();
        self.short()
    }

    /// Why even small commands that this node needs for signing must be refused: the rest of the
    /// space is for the log.
    pub fn no_room_at_all(&self) -> Option<String> {
        // If that fails, the last measurement counts.
        let _ = self.look();
        let short = self.short()?;
        let free = free_bytes(&self.inner.data_dir).ok()?;
        (free < self.inner.margin.floor().saturating_mul(2)).then_some(short)
    }

    /// Whether a synced write has taken longer than the limit.
    pub fn is_stalled(&self) -> bool {
        self.state().stalled
    }

    /// Measures free space.
    fn look(&self) -> std::io::Result<()> {
        let inner = &*self.inner;
        if inner.margin.min_free > 0 {
            self.measured(free_bytes(&inner.data_dir)?, inner.reserve.is_held());
        }
        Ok(())
    }

    /// Records a measurement, and logs when space becomes short or sufficient.
    fn measured(&self, free: u64, reserve_held: bool) {
        let margin = self.inner.margin;
        let mut state = self.state();
        let was_short = state.short.is_some();
        let is_short = margin.is_short(free, reserve_held, was_short);
        state.short = is_short.then(|| {
            let missing = if reserve_held { 0 } else { margin.reserve };
            format!(
                "{} MiB are free on the disk of {}, and writes need {} MiB: free space there",
                free >> 20,
                self.inner.data_dir.display(),
                (margin.min_free + missing) >> 20
            )
        });
        chancery_telemetry::disk(free, is_short);
        match &state.short {
            Some(why) if !was_short => {
                tracing::error!(why, "the disk is nearly full: writes are refused");
            }
            None if was_short => {
                tracing::info!("the disk has room again: writes are accepted");
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn is_short_recovers_an_eighth_above_margin() {
        let margin = Margin {
            min_free: 64 * MIB,
            reserve: 32 * MIB,
        };
        for (free, held, was_short, short) in [
            (64, true, false, false),
            (63, true, false, true),
            (71, true, true, true),
            (72, true, true, false),
            // A missing reserve file counts as missing space.
            (95, false, false, true),
            (96, false, false, false),
            (103, false, true, true),
            (104, false, true, false),
        ] {
            let found = margin.is_short(free * MIB, held, was_short);
            assert_eq!(
                found, short,
                "{free} MiB, held {held}, was short {was_short}"
            );
        }
    }

    #[test]
    fn floor_is_a_quarter_of_margin_up_to_64_mib() {
        for (min_free, floor) in [(0, 0), (16, 4), (32, 8), (256, 64), (1 << 20, 64)] {
            let margin = Margin {
                min_free: min_free * MIB,
                reserve: 0,
            };
            assert_eq!(margin.floor(), floor * MIB);
        }
    }

    #[test]
    fn no_room_measures_at_call() {
        let dir = tempfile::tempdir().unwrap();
        let asks = |min_free| {
            let margin = Margin {
                min_free,
                reserve: 0,
            };
            Disk::new(dir.path(), margin, Duration::from_secs(1)).no_room()
        };
        assert_eq!(asks(1), None);
        // No disk is that large.
        assert!(asks(u64::MAX).is_some());
    }

    #[test]
    fn no_room_at_all_refuses_only_near_the_floor() {
        let dir = tempfile::tempdir().unwrap();
        let free = free_bytes(dir.path()).unwrap();
        let asks = |min_free| {
            let margin = Margin {
                min_free,
                reserve: 0,
            };
            let disk = Disk::new(dir.path(), margin, Duration::from_secs(1));
            (disk.no_room().is_some(), disk.no_room_at_all().is_some())
        };
        assert_eq!(asks(1), (false, false));
        // Below the margin, but above the log's own floor of at most 64 MiB.
        if free > 1 << 30 {
            assert_eq!(asks(free.saturating_mul(2)), (true, false));
        }
        let small = 2 * FLOOR_MAX;
        let disk = Disk::new(
            dir.path(),
            Margin {
                min_free: u64::MAX,
                reserve: 0,
            },
            Duration::from_secs(1),
        );
        assert_eq!(disk.no_room_at_all().is_some(), free < small);
    }

    #[test]
    fn no_room_own_disk_or_voters_short_refuses() {
        let margin = Margin {
            min_free: 64 * MIB,
            reserve: 0,
        };
        let disk = Disk::new(Path::new("/data"), margin, Duration::from_secs(1));
        assert_eq!(disk.no_room(), None);
        disk.measured(65 * MIB, true);
        assert_eq!(disk.short(), None);
        disk.measured(12 * MIB, true);
        let said = disk.no_room().unwrap();
        assert!(
            said.contains("12 MiB are free on the disk of /data") && said.contains("64 MiB"),
            "{said}"
        );
        disk.measured(80 * MIB, true);
        disk.state().voters_short = Some("two voters".into());
        assert_eq!(disk.short(), None);
        assert_eq!(disk.no_room().as_deref(), Some("two voters"));
    }
}
