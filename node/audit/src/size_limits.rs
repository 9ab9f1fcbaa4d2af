//! The size limit of a log that has no `max_size_mib`.

use chancery_audit_log::LogName;

/// The limit for a log on a disk of this size. With the copies of another server's logs, all logs take at most 54 %.
///
/// A log that was larger than its share when the server started keeps its size, up to [`fixed`]. Otherwise an upgrade
/// on a small disk would delete events.
pub(crate) fn of_disk(log: LogName, disk_bytes: u64, bytes_at_start: u64) -> u64 {
    let percent = match log {
        LogName::Admin => 5,
        LogName::Issuance => 20,
        LogName::Refusals => 1,
        LogName::Checkpoints => 2,
    };
    let share = (disk_bytes / 100 * percent).max(1 << 20);
    match bytes_at_start > share {
        // Retention keeps room for the next segment within the limit.
        true => share.max(fixed(log).min(bytes_at_start + bytes_at_start / 8)),
        false => share,
    }
}

/// The limit while the size of the disk is unknown. Releases up to 0.5.0 have it on every disk.
pub(crate) fn fixed(log: LogName) -> u64 {
    match log {
        LogName::Admin | LogName::Issuance => 1 << 30,
        LogName::Refusals => 128 << 20,
        LogName::Checkpoints => 256 << 20,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_disk_is_a_share_unless_the_log_was_larger_already() {
        for (disk, at_start, expected) in [
            (100_000, 0, 20_000),
            (100_000, 50_000, 20_000),
            (2_000, 400, 400),
            (2_000, 800, 900),
            (2_000, 1_000, 1_024),
        ] {
            let limit = of_disk(LogName::Issuance, disk << 20, at_start << 20);
            assert_eq!(limit >> 20, expected, "{disk} MiB, {at_start} MiB used");
        }
    }
}
