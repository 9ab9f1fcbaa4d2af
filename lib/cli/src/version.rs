//! Adds to a program's version the commit that it was built from.

use clap::Command;

/// The commit, from the build's variable or from the path of cargo's own checkout.
///
/// `variable` is `option_env!("CHANCERY_COMMIT")`, which the Makefile sets. `cargo install --git`
/// does not use the Makefile, but it builds in `$CARGO_HOME/git/checkouts/NAME-HASH/COMMIT/`, which
/// is in `manifest_dir` (`env!("CARGO_MANIFEST_DIR")`). Call this function in a constant, so that
/// the path is not in the program.
#[must_use]
pub const fn commit(
    variable: Option<&'static str>,
    manifest_dir: &'static str,
) -> Option<&'static str> {
    match variable {
        Some(commit) if !commit.is_empty() => Some(commit),
        _ => of_checkout(manifest_dir),
    }
}

/// Sets the command's version to `version (commit)`.
#[must_use]
pub fn with_commit(command: Command, commit: Option<&str>) -> Command {
    let Some((version, commit)) = command.get_version().zip(commit) else {
        return command;
    };
    // clap requires a version that lives as long as the program. This happens once.
    let version: &'static str = format!("{version} ({commit})").leak();
    command.version(version)
}

const fn of_checkout(path: &'static str) -> Option<&'static str> {
    const FOLDER: &str = "/git/checkouts/";
    let Some(mut at) = find(path, FOLDER, 0) else {
        return None;
    };
    at += FOLDER.len();
    let Some(start) = find(path, "/", at) else {
        return None;
    };
    let rest = path.split_at(start + 1).1;
    let commit = match find(rest, "/", 0) {
        Some(end) => rest.split_at(end).0,
        None => rest,
    };
    // A user's own folder may also have such a name.
    if is_commit(commit) {
        Some(commit)
    } else {
        None
    }
}

const fn is_commit(text: &str) -> bool {
    let text = text.as_bytes();
    let mut at = 0;
    while at < text.len() && text[at].is_ascii_hexdigit() {
        at += 1;
    }
    at == text.len() && at >= 7
}

/// Position of `needle` in `text`, from `at` on. `str::find` is not a constant function.
const fn find(text: &str, needle: &str, mut at: usize) -> Option<usize> {
    let (text, needle) = (text.as_bytes(), needle.as_bytes());
    while at + needle.len() <= text.len() {
        let mut same = 0;
        while same < needle.len() && text[at + same] == needle[same] {
            same += 1;
        }
        if same == needle.len() {
            return Some(at);
        }
        at += 1;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHECKOUT: &str = "/home/a/.cargo/git/checkouts/chancery-0b1c2d3e4f5a6b7c/1a09388/node";

    #[test]
    fn commit_of_variable_wins() {
        assert_eq!(commit(Some("abc-dirty"), CHECKOUT), Some("abc-dirty"));
    }

    #[test]
    fn commit_without_variable_is_that_of_cargo_s_checkout() {
        assert_eq!(commit(None, CHECKOUT), Some("1a09388"));
        assert_eq!(commit(Some(""), CHECKOUT), Some("1a09388"));
        // A package in the repository's root.
        assert_eq!(
            commit(None, "/c/git/checkouts/a-1/1a09388"),
            Some("1a09388")
        );
    }

    #[test]
    fn commit_in_another_folder_is_unknown() {
        for folder in [
            "",
            "/home/a/src/chancery/node",
            "/home/a/git/checkouts",
            "/home/a/git/checkouts/chancery",
            "/home/a/git/checkouts/chancery/node",
            "/home/a/git/checkouts/chancery/feedback/node",
        ] {
            assert_eq!(commit(None, folder), None, "{folder}");
        }
    }

    #[test]
    fn with_commit_appends_it_to_the_version() {
        let command = || Command::new("program").version("0.1.0");
        let shown = |commit| with_commit(command(), commit).render_version();
        assert_eq!(shown(None), "program 0.1.0\n");
        assert_eq!(
            shown(Some("1a09388e15e3")),
            "program 0.1.0 (1a09388e15e3)\n"
        );
    }
}
