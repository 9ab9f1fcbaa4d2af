//! The ID that tells a machine from its clones.

use std::path::Path;

use aws_lc_rs::digest::{SHA256, digest};

/// `f_type` of a file system in memory.
const TMPFS: u64 = 0x0102_1994;

/// A digest of `/etc/machine-id`, which systemd asks programs not to reveal. `None` if the machine has no ID that lasts.
pub fn machine_id() -> Option<String> {
    // Fault for tests: the ID of another machine.
    #[cfg(feature = "faults")]
    if let Ok(id) = std::env::var("CHANCERY_FAULT_MACHINE_ID") {
        return of_text(&id);
    }
    let path = Path::new("/etc/machine-id");
    // With a read-only root, systemd mounts a new ID there at each boot.
    let is_transient = u64::try_from(rustix::fs::statfs(path).ok()?.f_type) == Ok(TMPFS);
    of_text(&std::fs::read_to_string(path).ok()?).filter(|_| !is_transient)
}

fn of_text(text: &str) -> Option<String> {
    let id = text.trim();
    let is_id = id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_id.then(|| hex::encode(digest(&SHA256, format!("chancery machine {id}").as_bytes())))
}

#[cfg(test)]
mod tests {
    use super::of_text;

    #[test]
    fn of_text_without_an_id_is_none() {
        assert_eq!([of_text(""), of_text("uninitialized\n")], [None, None]);
        let id = "0123456789abcdef0123456789abcdef";
        assert!(of_text(id).is_some_and(|digest| !digest.contains(id)));
        assert_eq!(of_text(id), of_text(&format!("{id}\n")));
    }
}
