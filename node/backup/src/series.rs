//! The full backups of one server in a directory: `chancery-TIME-CLUSTER-nodeID-KIND-NUMBER.age`.
//!
//! The first file of a day is `daily`, and later ones are `extra`, so that many changes displace no daily file.
//! Files are deleted in the order of their numbers, because their dates may have been wrong.

use std::io;
use std::path::Path;

const EXTRAS_KEPT: usize = 5;
const DAILY: &str = "daily";
const EXTRA: &str = "extra";

/// The next file of a series.
pub struct Next {
    /// Its name.
    pub name: String,
    /// Whether it is the first of its day.
    pub is_daily: bool,
    /// The files to delete when it is complete.
    pub surplus: Vec<String>,
}

struct Existing {
    name: String,
    is_of_today: bool,
    is_daily: bool,
    number: u32,
}

/// The name of the newest backup in a directory, of either kind, if it was written after `time` (RFC 3339).
pub fn newest_after(directory: &Path, time: &str) -> Option<String> {
    let time = time.replace(['-', ':'], "");
    let is_later = |name: &String| {
        let written = name
            .strip_prefix("chancery-")
            .and_then(|rest| rest.split_once("Z-"));
        [".age", ".backup"].iter().any(|end| name.ends_with(end))
            && written.is_some_and(|(written, _)| written > time.as_str())
    };
    let names = directory
        .read_dir()
        .ok()?
        .flatten()
        .filter_map(|item| item.file_name().into_string().ok());
    names.filter(is_later).max()
}

/// `time` is in the format of RFC 3339. `keep` is the number of daily files; without it, all files stay.
///
/// # Errors
/// The directory cannot be read.
pub fn next(
    directory: &Path,
    cluster_id: &str,
    node_id: u64,
    time: &str,
    keep: Option<u16>,
) -> io::Result<Next> {
    let plain = |text: &str| String::from_iter(text.chars().filter(char::is_ascii_alphanumeric));
    let time = plain(time);
    let server = format!("-{:.8}-node{node_id}-", plain(cluster_id));
    let parse = |name: String| {
        let (written, rest) = name
            .strip_prefix("chancery-")?
            .strip_suffix(".age")?
            .split_once(&server)?;
        let (kind, number) = rest
            .split_once('-')
            .filter(|(kind, _)| [DAILY, EXTRA].contains(kind))?;
        Some(Existing {
            is_of_today: written.get(..8) == time.get(..8),
            is_daily: kind == DAILY,
            number: number.parse().ok()?,
            name,
        })
    };
    let mut files = Vec::new();
    for item in directory.read_dir()? {
        files.extend(item?.file_name().into_string().ok().and_then(parse));
    }
    files.sort_by_key(|file| std::cmp::Reverse(file.number));
    let number = files.first().map_or(1, |file| u64::from(file.number) + 1);
    let is_daily = !files.iter().any(|file| file.is_daily && file.is_of_today);
    let kept = match keep {
        None => usize::MAX,
        Some(keep) if is_daily => keep.into(),
        Some(_) => EXTRAS_KEPT,
    };
    let kind = if is_daily { DAILY } else { EXTRA };
    Ok(Next {
        name: format!("chancery-{time}{server}{kind}-{number}.age"),
        is_daily,
        surplus: files
            .into_iter()
            .filter(|file| file.is_daily == is_daily)
            .skip(kept.saturating_sub(1))
            .map(|file| file.name)
            .collect(),
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn next_many_changes_and_a_wrong_date_displace_only_the_oldest_of_their_kind() {
        let dir = tempfile::tempdir().unwrap();
        let save = |node, day: &str| {
            let next = next(dir.path(), "c", node, &format!("{day}T00:00:00Z"), Some(2)).unwrap();
            for name in next.surplus {
                fs::remove_file(dir.path().join(name)).unwrap();
            }
            let file = dir.path().join(next.name);
            fs::write(&file, "").unwrap();
            file
        };
        let of_other_node = save(11, "2020-01-01");
        let from_future = save(1, "2040-01-01");
        let daily = [save(1, "2027-01-01"), save(1, "2027-01-02")];
        let extras = Vec::from_iter((0..12).map(|_| save(1, "2027-01-02")));
        assert!(of_other_node.exists() && !from_future.exists());
        assert!(daily.iter().chain(&extras[7..]).all(|file| file.exists()));
        assert!(!extras[6].exists());
    }
}
