//! The contents of a backup: the state, and for a full one also the settings, the files that they name, CA keys in files
//! and the admin log.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Seek as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use chancery_backup::admin_log;
use chancery_backup::archive::{self, Files, MAGIC};
use chancery_backup::store::Address;
use chancery_backup::{Facts, RecoveryKey, WriterKey, series, writer_proof};
use chancery_issuance::authority::SERVER_SVIDS_FOLDER;
use chancery_raft_store::model::{Authority, AuthorityStatus};
use chancery_raft_store::snapshot::Survey;
use chancery_server_config::{Config, Keys, named_files};
use chancery_telemetry::rfc3339;
use serde::{Deserialize, Serialize};
use toml::Table;

use super::admin_logs::Sent;
use super::key_files::{MemoryFile, OpenKeys, read_file, read_folder};
use super::{BackupError, Depth, Input, Wanted, from_store, input};

const FORMAT: u32 = 1;
const MANIFEST: &str = "manifest.json";
const SETTINGS: &str = "chancery.toml";
const KEYS: &str = "keys/";

/// A backup before it is encrypted, or after it is verified.
pub(crate) struct Backup {
    /// The path or the address, for messages.
    pub(crate) name: String,
    /// Its size there.
    pub(crate) bytes: u64,
    /// Empty for a backup of the state.
    pub(crate) manifest: Manifest,
    /// With the paths of the server that wrote it. Empty for a backup of the state.
    pub(crate) settings: Table,
    pub(crate) survey: Survey,
    pub(crate) facts: Facts,
    /// The key that has opened it.
    pub(crate) key: Option<RecoveryKey>,
    /// Its object store has later objects for another key.
    pub(crate) is_key_replaced: bool,
    /// What the operator should know about the choice of this backup.
    pub(crate) warnings: Vec<String>,
    pub(super) logs: Sent,
    files: Files,
    state: File,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Manifest {
    format: u32,
    /// [`WriterKey::generation`] of its key. Missing in older backups.
    key_generation: Option<u64>,
    /// By their paths in the settings.
    pub(crate) files: BTreeMap<String, NamedFile>,
    /// What a restore needs from elsewhere.
    pub(crate) lacks: Vec<String>,
    /// Why files are missing that it should have.
    pub(crate) problems: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct NamedFile {
    member: String,
    /// Whether everybody could read it.
    pub(crate) is_public: bool,
}

/// Names the keys that sign or will sign, and that this server has not received from the others yet.
fn missing_copies(facts: &Facts, files: &Files) -> Vec<String> {
    let is_needed = |a: &&Authority| {
        a.is_copied()
            && a.has_file_key()
            && matches!(
                a.status(),
                AuthorityStatus::Active | AuthorityStatus::Prepared
            )
    };
    let lacks =
        |a: &&Authority| !files.contains_key(&format!("{KEYS}{}.key", hex::encode(&a.key_id)));
    let problem = |a: &Authority| {
        format!(
            "this server has not received the key of {} authority {} yet",
            a.kind().title(),
            a.id
        )
    };
    facts
        .authorities
        .iter()
        .filter(is_needed)
        .filter(lacks)
        .map(problem)
        .collect()
}

impl Backup {
    /// Reads the files after the state, so that it has the key of each authority. A named file that cannot be
    /// read is only noted, because the rest is still worth having.
    pub(crate) fn collect(
        config: &Config,
        peer_key: &[u8],
        key: &WriterKey,
        state: File,
    ) -> anyhow::Result<Self> {
        let mut settings = config.to_table();
        let mut files = Files::new();
        let mut manifest = Manifest {
            format: FORMAT,
            key_generation: Some(key.generation),
            lacks: lacks(config),
            ..Manifest::default()
        };
        named_files::for_each(
            &mut settings,
            &mut |key, path| match read_file(Path::new(path)) {
                Ok(bytes) => {
                    let member = format!("files/{}", files.len() + 1);
                    // A closed folder also keeps a file private.
                    let is_public = Path::new(path)
                        .ancestors()
                        .all(|part| part.metadata().is_ok_and(|found| found.mode() & 0o004 != 0));
                    files.insert(member.clone(), bytes);
                    manifest
                        .files
                        .insert(path.clone(), NamedFile { member, is_public });
                }
                // It is used once, and may be deleted then.
                Err(_) if key == "upstream.parent.join_token_file" => {}
                Err(error) => {
                    manifest.lacks.push(path.clone());
                    manifest.problems.push(format!("{key}: {error:#}"));
                }
            },
        );
        if let Some(disk) = config.keys.files() {
            let keys = read_folder(&disk.directory)?
                .into_iter()
                .filter(|(name, _)| name.ends_with(".key"));
            files.extend(keys.map(|(name, bytes)| (format!("{KEYS}{name}"), bytes)));
        }
        manifest
            .problems
            .extend(missing_copies(&Facts::read(rewound(&state)?)?, &files));
        // With these, a host that was off during a rotation learns the new roots.
        let svids = read_folder(&config.data_dir.join(SERVER_SVIDS_FOLDER))?;
        files.extend(
            svids
                .into_iter()
                .map(|(name, bytes)| (format!("{SERVER_SVIDS_FOLDER}/{name}"), bytes)),
        );
        match admin_log::add(&config.audit.directory, &mut files) {
            Ok(is_whole) => manifest
                .lacks
                .extend((!is_whole).then(|| "the oldest events of the admin log".to_owned())),
            Err(error) => manifest.lacks.push(format!("the admin log ({error})")),
        }
        files.insert(SETTINGS.into(), settings.to_string().into_bytes().into());
        files.insert(
            MANIFEST.into(),
            serde_json::to_vec_pretty(&manifest)?.into(),
        );
        writer_proof::add(&mut files, peer_key)?;
        Self::new("the state", files, state)
    }

    /// Reads a backup of either kind, or the newest one at the address of a store, and verifies all of it. `key` is
    /// called only for a full backup.
    pub(crate) fn open(
        input: Input<'_>,
        wanted: &Wanted,
        key: impl FnOnce() -> anyhow::Result<RecoveryKey>,
    ) -> anyhow::Result<Self> {
        let path = input.name();
        let name = path.display().to_string();
        if Address::is_meant(&name) {
            let address: Address = name.parse().map_err(|why| anyhow!("the address {why}"))?;
            let key = key()?;
            let backup = super::block_on(from_store::fetch(&address, &key, wanted))?;
            return Ok(Self {
                key: Some(key),
                ..backup
            });
        }
        let is_file = matches!(input, Input::File(_));
        let mut reader = BufReader::new(input.into_reader()?);
        let mut backup = if reader
            .fill_buf()
            .map_err(input::unreadable(path))?
            .starts_with(MAGIC)
        {
            let key = key()?;
            let backup = Self::decrypt(&name, reader, &key)?;
            Self {
                key: Some(key),
                ..backup
            }
        } else {
            let mut state = super::temporary_file()?;
            let bytes = io::copy(&mut reader, &mut state)
                .with_context(|| format!("cannot copy {name} to a temporary file; check TMPDIR"))?;
            Self {
                bytes,
                ..Self::new(&name, Files::new(), state)?
            }
        };
        let folder = std::path::absolute(path)?.with_file_name("");
        let newer = series::newest_after(&folder, &rfc3339(backup.saved_at()))
            .filter(|newer| is_file && !path.ends_with(newer));
        backup
            .warnings
            .extend(newer.map(|newer| format!("A newer backup lies beside it: {newer}")));
        Ok(backup)
    }

    pub(super) fn decrypt(name: &str, input: impl Read, key: &RecoveryKey) -> anyhow::Result<Self> {
        let (state, mut counted) = (super::temporary_file()?, input.take(u64::MAX));
        let files = archive::read(&mut counted, key, &state).with_context(|| name.to_owned())?;
        ensure!(
            files.contains_key(MANIFEST),
            "{name} is no backup, but another object of the store"
        );
        let mut backup = Self::new(name, files, state).with_context(|| name.to_owned())?;
        backup.bytes = u64::MAX - counted.limit();
        backup.logs.own.add(&backup.files);
        Ok(backup)
    }

    pub(crate) fn write(&self, out: &File, key: &WriterKey) -> anyhow::Result<()> {
        let bytes = self.state.metadata()?.len();
        archive::write(BufWriter::new(out), key, &self.files, self.state()?, bytes)
    }

    pub(crate) fn is_full(&self) -> bool {
        !self.files.is_empty()
    }

    /// In Unix seconds.
    pub(crate) fn saved_at(&self) -> i64 {
        self.survey
            .header
            .origin
            .as_ref()
            .map_or(0, |origin| origin.created_at_ms.div_euclid(1_000))
    }

    /// For the key that has opened it. Generations are Unix times, and that key was the current one when the backup was saved.
    pub(super) fn writer_key(&self) -> Option<WriterKey> {
        let generation = self
            .manifest
            .key_generation
            .unwrap_or(self.saved_at().unsigned_abs());
        self.key.as_ref().map(|key| key.writer_key("", generation))
    }

    pub(super) fn state(&self) -> io::Result<&File> {
        rewound(&self.state)
    }

    /// See [`writer_proof::writer`].
    pub(super) fn writer(&self) -> Option<Vec<u8>> {
        writer_proof::writer(&self.files)
    }

    pub(crate) fn contents(&self, file: &NamedFile) -> anyhow::Result<&[u8]> {
        member(&self.files, &file.member)
    }

    /// Names and contents.
    pub(crate) fn key_files(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.files
            .iter()
            .filter_map(|(name, bytes)| Some((name.strip_prefix(KEYS)?, &bytes[..])))
    }

    /// By their paths in a data directory.
    pub(super) fn server_svids(&self) -> impl Iterator<Item = (&String, &[u8])> {
        let svids = self
            .files
            .iter()
            .filter(|(name, _)| Path::new(name).parent() == Some(Path::new(SERVER_SVIDS_FOLDER)));
        svids.map(|(name, bytes)| (name, &bytes[..]))
    }

    /// Its CA keys, opened with its own passphrases.
    pub(crate) fn open_keys(&self) -> anyhow::Result<OpenKeys> {
        let disk = self.settings.get("keys").and_then(|keys| keys.get("disk"));
        let passphrases = ["passphrase_file", "previous_passphrase_file"]
            .into_iter()
            .filter_map(|key| {
                self.contents(self.manifest.files.get(disk?.get(key)?.as_str()?)?)
                    .ok()
            });
        OpenKeys::of_files(self.key_files().map(|(_, bytes)| bytes), passphrases)
    }

    /// Changes `settings` to name copies of their files in memory, which last as long as the result.
    pub(crate) fn unpack(&self, settings: &mut Table) -> anyhow::Result<Vec<MemoryFile>> {
        let mut copies = BTreeMap::new();
        for (path, file) in &self.manifest.files {
            copies.insert(path, MemoryFile::new(self.contents(file)?)?);
        }
        named_files::for_each(settings, &mut |_, path| {
            if let Some(copy) = copies.get(path) {
                *path = copy.path().display().to_string();
            }
        });
        Ok(copies.into_values().collect())
    }

    fn new(name: &str, files: Files, state: File) -> anyhow::Result<Self> {
        let (mut manifest, mut settings) = (Manifest::default(), Table::new());
        if !files.is_empty() {
            manifest = serde_json::from_slice(member(&files, MANIFEST)?)?;
            ensure!(
                manifest.format == FORMAT,
                "it has format {}, and this version reads format {FORMAT}; use the version that wrote it",
                manifest.format
            );
            settings = str::from_utf8(member(&files, SETTINGS)?)?.parse()?;
        }
        let survey = input::survey(Path::new(name), rewound(&state)?, Depth::Verify)?.0;
        if survey.header.origin.is_none() {
            return Err(BackupError::Snapshot(name.into()).into());
        }
        Ok(Self {
            name: name.to_owned(),
            bytes: 0,
            facts: Facts::read(rewound(&state)?)?,
            key: None,
            is_key_replaced: false,
            warnings: Vec::new(),
            logs: Sent::default(),
            manifest,
            settings,
            survey,
            files,
            state,
        })
    }
}

fn lacks(config: &Config) -> Vec<String> {
    let keys = match config.keys {
        Keys::Disk(_) => None,
        Keys::Pkcs11(_) => Some("the HSM's keys and PIN"),
        Keys::Plugin { .. } => Some("the plugin's CA keys"),
        Keys::Memory => Some("the CA keys, which are only in memory"),
    };
    let programs = (!config.plugins.is_empty()).then_some("the programs of plugins");
    keys.into_iter()
        .chain(programs)
        .map(str::to_owned)
        .collect()
}

fn member<'a>(files: &'a Files, name: &str) -> anyhow::Result<&'a [u8]> {
    Ok(files
        .get(name)
        .with_context(|| format!("the backup lacks {name:?}"))?)
}

fn rewound(mut file: &File) -> std::io::Result<&File> {
    file.rewind().map(|()| file)
}
