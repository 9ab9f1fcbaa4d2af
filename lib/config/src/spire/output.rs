//! Writes a converted configuration.

use std::io;
use std::path::Path;

use chancery_base::output::{self, Existing};

/// Creates the file. Only its owner can read it if it has `plugin_data`, which may contain passwords.
///
/// # Errors
/// The file exists, or cannot be written.
pub fn write_converted(path: &Path, toml: &str) -> io::Result<()> {
    let has_secrets = toml.lines().any(|line| line.contains("plugin_data ="));
    let mode = if has_secrets { 0o600 } else { 0o666 };
    output::write(path, toml.as_bytes(), mode, Existing::Refuse)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn write_converted_with_plugin_data_is_private() -> io::Result<()> {
        let folder = tempfile::tempdir()?;
        let path = folder.path().join("out.toml");
        write_converted(&path, "[[plugins]]\nplugin_data = 'password = \"a\"'\n")?;
        assert_eq!(path.metadata()?.mode() & 0o077, 0);
        assert!(write_converted(&path, "").is_err());
        Ok(())
    }
}
