//! The contents of a full backup: the state, the settings, the files that they name, and CA keys in files.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Seek as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use chancery_backup::archive::{self, Files};
use chancery_backup::{Facts, RecoveryKey, WriterKey};
use chancery_commands::ReplayFlags;
use chancery_config::set_key;
use chancery_issuance::authority::SERVER_SVIDS_FOLDER;
use chancery_raft_store::model::{Authority, AuthorityStatus};
use chancery_raft_store::snapshot::Survey;
use chancery_server_config::{Config, Keys, named_files};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use toml::Table;

use super::exchange::DataDir;
use super::key_files::{private_folder, read_file, read_folder, write_private};
use super::{Depth, Extras, Input, Renewed, Replay, input, restore_into};

const FORMAT: u32 = 1;
const MANIFEST: &str = "manifest.json";
const SETTINGS: &str = "chancery.toml";
const KEYS: &str = "keys/";
/// File in the data directory by which a repeated `init -restore` recognises its own work.
const RESTORED_FROM: &str = "restored-from";

/// A full backup before it is encrypted, or after it is verified.
pub(crate) struct FullBackup {
    pub(crate) manifest: Manifest,
    /// With the paths of the server that wrote it.
    pub(crate) settings: Table,
    pub(crate) survey: Survey,
    pub(crate) facts: Facts,
    files: Files,
    state: File,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Manifest {
    format: u32,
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

/// The files of a backup in a temporary folder.
pub(crate) struct Unpacked(TempDir);

impl FullBackup {
    /// Reads the files after the state, so that it has the key of each authority. A named file that cannot be
    /// read is only noted, because the rest is still worth having.
    pub(crate) fn collect(config: &Config, state: File) -> anyhow::Result<Self> {
        let mut settings = config.to_table();
        let mut files = Files::new();
        let mut manifest = Manifest {
            format: FORMAT,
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
        files.insert(SETTINGS.into(), settings.to_string().into_bytes().into());
        files.insert(
            MANIFEST.into(),
            serde_json::to_vec_pretty(&manifest)?.into(),
        );
        Self::new(files, state)
    }

    /// Decrypts a file, and verifies its signature and every row of its state.
    pub(crate) fn open(input: Input<'_>, key: &RecoveryKey) -> anyhow::Result<Self> {
        let name = input.name();
        let state = tempfile::tempfile().context("cannot create a temporary file; set TMPDIR")?;
        match input {
            Input::File(path) => archive::read(input::open(path)?, key, &state),
            Input::Stdin(stdin) => archive::read(stdin, key, &state),
        }
        .and_then(|files| Self::new(files, state))
        .with_context(|| name.display().to_string())
    }

    pub(crate) fn write(&self, out: &File, key: &WriterKey) -> anyhow::Result<()> {
        let bytes = self.state.metadata()?.len();
        archive::write(
            BufWriter::new(out),
            key,
            &self.files,
            rewound(&self.state)?,
            bytes,
        )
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

    /// Writes the files to a temporary folder, and changes `settings` to name them there.
    pub(crate) fn unpack(&self, settings: &mut Table) -> anyhow::Result<Unpacked> {
        let unpacked = Unpacked(private_folder()?);
        for (name, bytes) in &self.files {
            write_private(&unpacked.path(name), bytes)?;
        }
        named_files::for_each(settings, &mut |_, path| {
            if let Some(file) = self.manifest.files.get(path) {
                *path = unpacked.path(&file.member).display().to_string();
            }
        });
        if settings
            .get("keys")
            .is_some_and(|keys| keys.get("disk").is_some())
        {
            set_key(
                settings,
                "keys.disk.directory",
                unpacked.path(KEYS).display().to_string().into(),
            );
        }
        Ok(unpacked)
    }

    /// Creates the first node of a new cluster in the data directory. What is there is set aside.
    pub(crate) fn restore(
        &self,
        config: &Config,
        by: String,
        lacks_shared_keys: bool,
        replay: Replay,
    ) -> anyhow::Result<Renewed> {
        let mut files = self.files.clone();
        files.retain(|name, _| Path::new(name).parent() == Some(Path::new(SERVER_SVIDS_FOLDER)));
        files.insert(RESTORED_FROM.into(), self.origin().into_bytes().into());
        let data_dir = DataDir::lock(&config.data_dir)?;
        Ok(restore_into(
            config,
            &data_dir,
            Input::Stdin(&mut rewound(&self.state)?),
            &ReplayFlags::default(),
            by,
            Extras {
                files,
                lacks_shared_keys,
                replay: Some(replay),
            },
        )?)
    }

    /// Whether the node in this data directory was restored from this backup.
    pub(crate) fn is_restored_in(&self, data_dir: &Path) -> bool {
        std::fs::read_to_string(data_dir.join(RESTORED_FROM))
            .is_ok_and(|origin| origin == self.origin())
    }

    fn origin(&self) -> String {
        let node = self
            .survey
            .header
            .origin
            .as_ref()
            .map_or(0, |origin| origin.node_id);
        format!(
            "{} {node} {}\n",
            self.survey.header.cluster_id, self.survey.applied.index
        )
    }

    fn new(files: Files, state: File) -> anyhow::Result<Self> {
        let manifest: Manifest = serde_json::from_slice(member(&files, MANIFEST)?)?;
        ensure!(
            manifest.format == FORMAT,
            "it has format {}, and this version reads format {FORMAT}; use the version that wrote it",
            manifest.format
        );
        Ok(Self {
            manifest,
            settings: str::from_utf8(member(&files, SETTINGS)?)?.parse()?,
            survey: input::survey(Path::new("the state"), rewound(&state)?, Depth::Verify)?.0,
            facts: Facts::read(rewound(&state)?)?,
            files,
            state,
        })
    }
}

impl Unpacked {
    fn path(&self, member: &str) -> PathBuf {
        self.0.path().join(member)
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
