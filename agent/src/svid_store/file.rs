//! The store `file`: a folder for each entry, with files that are replaced together.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, anyhow};

use super::{Entry, Parameters, Secret, Store, is_plain_name};
use crate::files::{File, certificates_pem, key_pem, parse_mode};
use crate::{folders, generations};

/// Every user may enter the folders; the permissions of the key's file protect it.
const FOLDER_MODE: u32 = 0o755;

/// `[svid_store.file]`.
#[derive(Debug, Clone)]
pub(crate) struct FileStore {
    pub(crate) directory: PathBuf,
}

impl Store for FileStore {
    fn name(&self) -> &'static str {
        "file"
    }

    fn parameters(&self, entry: &Entry) -> Result<Parameters, String> {
        Parameters::of(entry, &["name", "mode", "owner"])
    }

    fn target(&self, _: &Entry, parameters: &Parameters) -> Result<String, String> {
        key_mode(parameters)?;
        let name = parameters.required("name")?;
        match is_plain_name(name) {
            true => Ok(name.to_owned()),
            false => Err("name: must be up to 128 letters, digits, '-', '_' and '.'".into()),
        }
    }

    async fn put(&self, target: &str, secret: &Secret) -> anyhow::Result<()> {
        let (folder, secret) = (self.directory.join(target), secret.clone());
        // Names of users may come from the network.
        let write = tokio::task::spawn_blocking(move || {
            let files = files(&secret).map_err(|why| anyhow!(why))?;
            folders::make_public(&folder)
                .and_then(|()| {
                    std::fs::set_permissions(&folder, Permissions::from_mode(FOLDER_MODE))
                })
                .with_context(|| format!("cannot create {}", folder.display()))?;
            generations::replace(&folder, FOLDER_MODE, &files)
                .with_context(|| folder.display().to_string())
        });
        write.await?
    }

    async fn delete(&self, target: &str) -> anyhow::Result<()> {
        if !is_plain_name(target) {
            return Ok(());
        }
        let folder = self.directory.join(target);
        // Files of others stay, with their folder.
        let harmless = [io::ErrorKind::NotFound, io::ErrorKind::DirectoryNotEmpty];
        match generations::clear(&folder).and_then(|()| std::fs::remove_dir(&folder)) {
            Err(error) if harmless.contains(&error.kind()) => Ok(()),
            removed => removed.with_context(|| format!("cannot remove {}", folder.display())),
        }
    }
}

fn key_mode(parameters: &Parameters) -> Result<u32, String> {
    let mode = parameters.get("mode").map_or(Ok(0o600), parse_mode);
    mode.map_err(|why| format!("mode: {why}"))
}

fn files(secret: &Secret) -> Result<Vec<File>, String> {
    let owner = secret.parameters.get("owner").unwrap_or_default().parse()?;
    let file = |name: &str, mode, pem: &str| File {
        name: name.to_owned(),
        mode,
        owner,
        content: pem.as_bytes().to_vec().into(),
    };
    let mut files = vec![
        file("svid.pem", 0o644, &certificates_pem(&secret.svid.chain)),
        file(
            "svid.key",
            key_mode(&secret.parameters)?,
            &key_pem(&secret.svid.key),
        ),
        file("bundle.pem", 0o644, &secret.bundle.to_pem()),
    ];
    files.extend(
        secret
            .federated_files()
            .map(|(name, pem)| file(&name, 0o644, &pem)),
    );
    Ok(files)
}
