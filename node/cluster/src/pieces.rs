//! How many log entries one message to a follower carries, and how long it may take.
//!
//! The speed of a link is unknown. Pieces shrink after a timeout, and grow while they are answered
//! quickly.

use std::time::Duration;

/// Smallest, first and largest size of a piece in bytes.
const BYTES_MIN: usize = 16 << 10;
const BYTES_FIRST: usize = 256 << 10;
const BYTES_MAX: usize = 1 << 20;
/// Bytes per second of the slowest link that time limits allow for: about 260 kbit/s.
const RATE_MIN: u64 = 32 << 10;

/// Time that `bytes` take on the slowest link.
pub(super) fn transfer_time(bytes: u64) -> Duration {
    Duration::from_millis(bytes.saturating_mul(1_000) / RATE_MIN)
}

/// The size of the pieces for one follower, in bytes.
#[derive(Debug)]
pub(super) struct PieceSize(usize);

/// The log entries of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Piece {
    /// Number of log entries.
    pub(super) entries: usize,
    /// More log entries wait.
    pub(super) is_partial: bool,
    /// Time limit of the call.
    pub(super) limit: Duration,
    bytes: usize,
}

impl Default for PieceSize {
    fn default() -> Self {
        Self(BYTES_FIRST)
    }
}

impl PieceSize {
    /// The next piece of log entries with these `sizes`. It has the time `limit`, and more if a
    /// single log entry is larger than a piece.
    pub(super) fn cut(&self, sizes: impl Iterator<Item = usize>, limit: Duration) -> Piece {
        let (mut entries, mut bytes, mut is_partial) = (0, 0, false);
        for size in sizes {
            is_partial = entries > 0 && bytes + size > self.0;
            if is_partial {
                break;
            }
            entries += 1;
            bytes += size;
        }
        Piece {
            entries,
            is_partial,
            limit: limit + transfer_time(bytes.saturating_sub(self.0) as u64),
            bytes,
        }
    }

    /// Records that the follower answered after `took`.
    pub(super) fn answered(&mut self, piece: Piece, took: Duration) {
        // Twice the size must still be well within the limit.
        if piece.is_partial && took < piece.limit / 3 {
            self.0 = (self.0 * 2).min(BYTES_MAX);
        }
    }

    /// Records that the follower did not answer.
    pub(super) fn timed_out(&mut self, piece: Piece) {
        // A small piece says nothing about the speed of the link.
        if piece.bytes > BYTES_MIN {
            self.0 = (piece.bytes.min(self.0) / 4).max(BYTES_MIN);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(2);

    /// Sends `count` log entries of `size` bytes at `rate` bytes a second. Returns the timeouts.
    fn send(pieces: &mut PieceSize, mut count: usize, size: usize, rate: u64) -> u32 {
        let mut timeouts = 0;
        while count > 0 {
            let piece = pieces.cut(std::iter::repeat_n(size, count), LIMIT);
            let took = Duration::from_millis(300 + piece.bytes as u64 * 1_000 / rate);
            if took < piece.limit {
                pieces.answered(piece, took);
                count -= piece.entries;
            } else {
                pieces.timed_out(piece);
                timeouts += 1;
                assert!(timeouts < 10, "no progress");
            }
        }
        timeouts
    }

    #[test]
    fn cut_follows_the_speed_of_the_link() {
        let mut pieces = PieceSize::default();
        assert_eq!(send(&mut pieces, 10_000, 1_000, 100_000_000), 0);
        assert_eq!(pieces.0, BYTES_MAX);
        assert_eq!(send(&mut pieces, 10_000, 1_000, 250_000), 1);
        assert_eq!(send(&mut pieces, 10_000, 1_000, RATE_MIN), 2);
        assert_eq!(send(&mut pieces, 10_000, 1_000, 100_000_000), 0);
        assert_eq!(pieces.0, BYTES_MAX);
    }

    #[test]
    fn cut_log_entry_larger_than_a_piece_gets_more_time() {
        assert_eq!(send(&mut PieceSize::default(), 3, 4 << 20, 250_000), 0);
        assert!(send(&mut PieceSize::default(), 3, 250_000, RATE_MIN) <= 2);
    }
}
