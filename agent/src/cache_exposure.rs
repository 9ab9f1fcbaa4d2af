//! Finds containers that mount the folder in which the package's service caches SVIDs with their keys.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use chancery_base::package::WORKLOAD_SOCKET;

use crate::config::Config;

/// Most processes that the problem names.
const NAMED_MAX: usize = 5;

/// The problem, if a running process has such a mount.
pub(crate) fn problem(config: &Config) -> Option<String> {
    let public = Path::new(WORKLOAD_SOCKET).parent()?;
    let folder = public.parent()?;
    let is_packaged = config.cache.directory.is_none()
        && config.socket_path.starts_with(public)
        && Path::new("/run/systemd/system").exists();
    let device = fs::metadata(folder).ok().filter(|_| is_packaged)?.dev();
    let device = format!(
        "{}:{}",
        rustix::fs::major(device),
        rustix::fs::minor(device)
    );
    let found = mounting(Path::new("/proc"), &device, Path::new(folder.file_name()?));
    (!found.is_empty()).then(|| {
        format!(
            "cache.directory: these processes mount {}, where the agent keeps the keys of all SVIDs: {}; \
             let them mount only {}, or set this key to a folder on another tmpfs",
            folder.display(),
            Vec::from_iter(found.into_iter().take(NAMED_MAX)).join(", "),
            public.display()
        )
    })
}

/// One process for each mount of the folder `name` of a device. systemd gives the agent's own service such a mount.
fn mounting(proc: &Path, device: &str, name: &Path) -> Vec<String> {
    let (mut by_mount, mut own) = (BTreeMap::new(), BTreeSet::new());
    for process in fs::read_dir(proc).into_iter().flatten().flatten() {
        let read = |file: &str| {
            let bytes = fs::read(process.path().join(file)).unwrap_or_default();
            String::from_utf8_lossy(&bytes).into_owned()
        };
        for line in read("mountinfo").lines() {
            // proc_pid_mountinfo(5)
            let mut fields = line.split(' ');
            let id = fields.next().unwrap_or_default().to_owned();
            let is_folder = fields.nth(1) == Some(device)
                && (fields.next()).is_some_and(|root| Path::new(root).ends_with(name));
            if !is_folder {
                continue;
            }
            match read("comm").trim_end() {
                "chancery-agent" => own.extend([id]),
                program => {
                    let pid = process.file_name();
                    let named = format!("{program:?} (PID {})", pid.display());
                    by_mount.entry(id).or_insert(named);
                }
            }
        }
    }
    by_mount.retain(|id, _| !own.contains(id));
    by_mount.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounting_names_only_other_services_with_the_whole_folder() -> std::io::Result<()> {
        let proc = tempfile::tempdir()?;
        for (pid, program, mount) in [
            ("1", "systemd", "20 1 0:25 / /run"),
            (
                "2",
                "chancery-agent",
                "21 1 0:25 /chancery-agent /run/chancery-agent",
            ),
            (
                "3",
                "plugin",
                "21 1 0:25 /chancery-agent /run/chancery-agent",
            ),
            ("4", "nginx", "22 1 0:25 /chancery-agent /sockets"),
            ("5", "envoy", "23 1 0:25 /chancery-agent/public /sockets"),
            ("6", "backup", "24 1 8:1 /var/lib/chancery-agent /data"),
        ] {
            let folder = proc.path().join(pid);
            fs::create_dir(&folder)?;
            fs::write(folder.join("comm"), format!("{program}\n"))?;
            fs::write(
                folder.join("mountinfo"),
                format!("{mount} rw - tmpfs a rw\n"),
            )?;
        }
        let found = mounting(proc.path(), "0:25", Path::new("chancery-agent"));
        assert_eq!(found, ["\"nginx\" (PID 4)"]);
        Ok(())
    }
}
