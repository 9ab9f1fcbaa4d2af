//! The upgrade actions of the changelog that concern the server's systemd unit.

use std::path::Path;

use chancery_base::process::may_swap_keys;

/// One line for each setting of the package's unit that this process lacks.
pub(super) fn upgrade_actions() -> Vec<String> {
    let checks = [
        (
            hides_logins(Path::new("/proc")),
            "/proc hides other users' processes, so the audit log cannot name the user behind sudo; \
             remove ProtectProc=invisible from its unit",
        ),
        (
            may_swap_keys(),
            "its keys can be written to swap; add LimitMEMLOCK=infinity to its unit",
        ),
    ];
    let found = checks.into_iter().filter(|(is_found, _)| *is_found);
    found.map(|(_, line)| line.to_owned()).collect()
}

/// A kernel without auditing has no such files at all.
fn hides_logins(proc: &Path) -> bool {
    proc.join("self/loginuid").exists() && !proc.join("1/loginuid").exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hides_logins_if_only_its_own_is_visible() {
        let proc = tempfile::tempdir().unwrap();
        let show = |process: &str| {
            std::fs::create_dir(proc.path().join(process)).unwrap();
            std::fs::write(proc.path().join(process).join("loginuid"), "0").unwrap();
            hides_logins(proc.path())
        };
        assert!(!hides_logins(proc.path()));
        assert!(show("self"));
        assert!(!show("1"));
    }
}
