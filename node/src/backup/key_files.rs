//! CA keys in files, of a server or of a backup. They are opened in memory, so that no interruption leaves a copy.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use chancery_backup::archive::{Files, is_plain};
use chancery_base::own_files::hand_over;
use chancery_base::secret_file::SecretFile;
use chancery_hsm::disk::{OpenFile, open_files};
use chancery_hsm::{DiskConfig, DiskSigner, KeyCopies as _};
use chancery_raft_store::model::Authority;
use chancery_server_config::DiskKeys;
use rustix::fs::{MemfdFlags, memfd_create};
use zeroize::Zeroizing;

const FILE_BYTES_MAX: usize = 4 << 20;

/// Private keys that could be opened.
#[derive(Default)]
pub(crate) struct OpenKeys(Vec<OpenFile>);

impl OpenKeys {
    pub(super) fn of_files<'a>(
        files: impl Iterator<Item = &'a [u8]>,
        passphrases: impl Iterator<Item = &'a [u8]>,
    ) -> anyhow::Result<Self> {
        let passphrases = passphrases
            .map(MemoryFile::new)
            .collect::<io::Result<Vec<_>>>()?;
        let paths = Vec::from_iter(passphrases.iter().map(MemoryFile::path));
        Ok(Self(
            open_files(files, &paths).context("the CA keys cannot be opened")?,
        ))
    }

    /// Does not lock the folder, which a server may use.
    pub(crate) fn of_folder(disk: Option<&DiskKeys>) -> anyhow::Result<Self> {
        let Some(disk) = disk else {
            return Ok(Self::default());
        };
        let files = read_folder(&disk.directory)?;
        let passphrases = [&disk.passphrase_file, &disk.previous_passphrase_file]
            .into_iter()
            .flatten();
        let passphrases = passphrases
            .map(|path| read_file(path))
            .collect::<anyhow::Result<Vec<_>>>()?;
        Self::of_files(
            files.values().map(|bytes| &bytes[..]),
            passphrases.iter().map(|bytes| &bytes[..]),
        )
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has(&self, authority: &Authority) -> bool {
        self.0
            .iter()
            .any(|(file, _)| file.public.spki_der == authority.public_key)
    }

    /// Adds those that the folder lacks, sealed with its own passphrase.
    pub(super) fn import(&self, disk: &DiskKeys) -> anyhow::Result<()> {
        let config = DiskConfig {
            directory: disk.directory.clone(),
            passphrase_file: disk.passphrase_file.clone(),
            previous_passphrase_file: disk.previous_passphrase_file.clone(),
        };
        let imported = super::block_on(async {
            let signer = DiskSigner::open_as_administrator(config).await?;
            for (file, pkcs8) in self.0.iter().filter(|(file, _)| !signer.has(&file.key)) {
                signer.import(&file.key, &file.public, pkcs8).await?;
            }
            anyhow::Ok(())
        });
        // Also after a failure, because a file of root would keep the server from starting.
        let handed_over = hand_over(&disk.directory, |_| true);
        imported.context("cannot store the backup's CA keys")?;
        Ok(handed_over?)
    }
}

/// Renames the key folder if the passphrase opens none of its keys, because no server could start with it. Returns its
/// new path.
pub(crate) fn set_aside_unusable(disk: &DiskKeys) -> anyhow::Result<Option<PathBuf>> {
    let folder = &disk.directory;
    let has_keys = read_folder(folder)?
        .keys()
        .any(|name| name.ends_with(".key"));
    if !has_keys || !OpenKeys::of_folder(Some(disk))?.is_empty() {
        return Ok(None);
    }
    let mut names = (1..u32::MAX).map(|n| folder.with_added_extension(format!("set-aside-{n}")));
    let to = names.find(|to| !to.exists()).context("no name is free")?;
    fs::rename(folder, &to).with_context(|| {
        format!(
            "the passphrase opens no key in {}, and that folder cannot be renamed; move its files away",
            folder.display()
        )
    })?;
    Ok(Some(to))
}

/// A private file that is only in memory, and ends with this process.
pub(crate) struct MemoryFile(File);

impl MemoryFile {
    pub(crate) fn new(bytes: &[u8]) -> io::Result<Self> {
        Self::create(bytes, MemfdFlags::CLOEXEC)
    }

    /// Child processes find it at the same path.
    pub(crate) fn for_children(bytes: &[u8]) -> io::Result<Self> {
        Self::create(bytes, MemfdFlags::empty())
    }

    pub(crate) fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }

    fn create(bytes: &[u8], flags: MemfdFlags) -> io::Result<Self> {
        let mut file = File::from(memfd_create("chancery", flags)?);
        file.set_permissions(fs::Permissions::from_mode(0o600))?;
        file.write_all(bytes)?;
        Ok(Self(file))
    }
}

/// The complete files of a folder; none if it is missing.
pub(super) fn read_folder(folder: &Path) -> anyhow::Result<Files> {
    let mut files = Files::new();
    let items = match folder.read_dir() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(files),
        items => items.with_context(|| format!("cannot read {}", folder.display()))?,
    };
    for item in items {
        let item = item?;
        let name = item.file_name().to_string_lossy().into_owned();
        let is_temporary = name == "lock" || name.ends_with(".part") || name.ends_with(".new");
        if item.file_type()?.is_file() && is_plain(&name) && !is_temporary {
            files.insert(name, read_file(&item.path())?);
        }
    }
    Ok(files)
}

/// Also finds the credentials of the service.
pub(super) fn read_file(path: &Path) -> anyhow::Result<Zeroizing<Vec<u8>>> {
    Ok(SecretFile::document(path, FILE_BYTES_MAX)
        .may_be_open(true)
        .read()?)
}

pub(super) fn write_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let folder = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(folder)?;
    let mut file = fs::File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::File::open(folder)?.sync_all()
}
