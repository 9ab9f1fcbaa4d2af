//! `[keys]`: where the private keys of authorities are.

use std::path::{Path, PathBuf};
use std::time::Duration;

use chancery_config::{ConfigFile, MINUTE, boolean, duration, integer, one_of, path, text};
use chancery_hsm::Pkcs11Uri;
use chancery_plugin::{Kind, PluginConfig};

use super::Switch;

const URI: &str = "keys.pkcs11.uri";

/// Where the private keys of authorities are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Keys {
    /// In this process, lost when it stops.
    Memory,
    /// In files on this machine.
    Disk(DiskKeys),
    /// In an HSM, which they never leave.
    Pkcs11(Pkcs11),
    /// In the KeyManager plugin.
    Plugin {
        /// The plugins of all nodes have the same keys.
        shared: bool,
        /// Signatures that are requested in parallel.
        concurrency: u32,
    },
}

impl Keys {
    /// Whether nodes can use the same keys.
    pub fn can_share(&self) -> bool {
        matches!(self, Self::Pkcs11(_) | Self::Plugin { shared: true, .. })
    }

    /// Whether new keys are in files or in memory, from where they can be copied to other nodes.
    pub fn can_copy(&self) -> bool {
        matches!(self, Self::Memory | Self::Disk(_))
    }

    /// The key files of this node: those of the backend `disk`, or those from before a move to an HSM.
    pub fn files(&self) -> Option<&DiskKeys> {
        match self {
            Self::Disk(disk) => Some(disk),
            Self::Pkcs11(token) => token.old_files.as_deref(),
            Self::Memory | Self::Plugin { .. } => None,
        }
    }

    /// Whether keys may leave an HSM under a wrapping key.
    pub fn are_wrappable(&self) -> bool {
        matches!(self, Self::Pkcs11(token) if token.wrappable_keys)
    }

    /// Whether the keys of expired authorities are deleted automatically.
    pub fn deletes_expired(&self) -> bool {
        match self {
            Self::Memory | Self::Disk(_) => true,
            Self::Pkcs11(token) => token.delete_expired_keys,
            Self::Plugin { .. } => false,
        }
    }
}

/// Keys in files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskKeys {
    /// Directory of the key files; neither inside `data_dir` nor above it.
    pub directory: PathBuf,
    /// File with the passphrase that encrypts them.
    pub passphrase_file: Option<PathBuf>,
    /// File with the passphrase that it replaces.
    pub previous_passphrase_file: Option<PathBuf>,
    /// Whether the administrator has chosen to do without a passphrase.
    pub allow_unencrypted: bool,
}

/// Where the PIN of a token is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PinSource {
    /// In a file.
    File(PathBuf),
    /// In the systemd credential of this name.
    Credential(String),
}

/// Keys in a PKCS#11 token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pkcs11 {
    /// PKCS#11 library.
    pub module: PathBuf,
    /// How to find the token.
    pub token: TokenName,
    /// Manufacturer that the token must have.
    pub manufacturer: Option<String>,
    /// Model that the token must have.
    pub model: Option<String>,
    /// Where the user PIN is; `None` if the token has no login.
    pub pin: Option<PinSource>,
    /// Text for the module's `C_Initialize`.
    pub init_parameters: Option<String>,
    /// Whether keys are accepted whose `CKA_LOCAL` is not true.
    pub ignore_cka_local: bool,
    /// Whether keys may leave the token under a wrapping key.
    pub wrappable_keys: bool,
    /// Sessions that sign in parallel.
    pub sessions: u32,
    /// Longest wait for a signature.
    pub deadline: Duration,
    /// Most signatures that wait for a session.
    pub queue: u32,
    /// Whether the keys of expired authorities are deleted automatically.
    pub delete_expired_keys: bool,
    /// Keys from before the move to this token. They still sign, but no key is added to them.
    pub old_files: Option<Box<DiskKeys>>,
}

/// How a token is found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TokenName {
    /// By its label alone.
    Label(String),
    /// By its serial number alone.
    Serial(String),
    /// By both.
    Both {
        /// Label.
        label: String,
        /// Serial number.
        serial: String,
    },
}

impl TokenName {
    /// Label to match, if any.
    pub fn label(&self) -> Option<&str> {
        match self {
            Self::Label(label) | Self::Both { label, .. } => Some(label),
            Self::Serial(_) => None,
        }
    }

    /// Serial number to match, if any.
    pub fn serial(&self) -> Option<&str> {
        match self {
            Self::Serial(serial) | Self::Both { serial, .. } => Some(serial),
            Self::Label(_) => None,
        }
    }
}

/// Reads `[keys]`.
#[rustfmt::skip]
pub(super) fn read(file: &mut ConfigFile, data_dir: Option<&Path>, plugins: &[PluginConfig]) -> Option<Keys> {
    let backend = file.optional("keys.backend", one_of(&["memory", "disk", "pkcs11", "plugin"]), "required ([defaults](reference/configuration.md#defaults))",
        "Where the private keys of authorities are: `memory`, in this process, lost when it stops; `disk`, [in files on this machine](guides/keys.md#keys-in-files); `pkcs11`, in an [HSM](guides/keys.md); `plugin`, in a [KeyManager plugin](guides/plugins.md#keymanager).");
    let backend = Switch::new("keys.backend", backend.unwrap_or_else(|| "memory".to_owned()));
    let disk = disk(file, &backend, data_dir);
    let token = token(file, &backend, disk.as_ref());
    let shared = file.or("keys.plugin.shared", boolean(), "false",
        "Declares that the KeyManager plugins of all servers have the [same keys](guides/plugins.md#shared-keys), so that servers can share authorities.");
    let concurrency = file.or("keys.plugin.concurrency", integer(1, 64), "8",
        "Number of SVIDs that the plugin signs in parallel.");
    backend.refuse_unused_except(file, (backend.choice == "pkcs11").then_some("disk"));
    backend.selects_plugin(file, plugins, Kind::KeyManager);
    match &*backend.choice {
        "disk" => disk.map(Keys::Disk),
        "pkcs11" => token.map(Keys::Pkcs11),
        "plugin" => Some(Keys::Plugin { shared, concurrency }),
        _ => Some(Keys::Memory),
    }
}

#[rustfmt::skip]
fn disk(file: &mut ConfigFile, backend: &Switch, data_dir: Option<&Path>) -> Option<DiskKeys> {
    let directory = file.optional("keys.disk.directory", path(), "required with `keys.backend = \"disk\"`",
        "Directory of the key files, outside `data_dir`. Created with mode 0700 if its parent exists. Only one process can use it at a time, and it must hold nothing else. With `keys.backend = \"pkcs11\"`, it has the old keys during a [move to an HSM](guides/keys.md#move-to-an-hsm).");
    let passphrase_file = file.optional("keys.disk.passphrase_file", path(), "this or `allow_unencrypted` is required with `keys.backend = \"disk\"` ([defaults](reference/configuration.md#defaults))",
        "File with the passphrase that encrypts the key files: 16 to 1024 bytes.");
    let previous_passphrase_file = file.optional("keys.disk.previous_passphrase_file", path(), "none",
        "File with the old passphrase, to [change it](guides/keys.md#protection). It is read only if `passphrase_file` does not open a key.");
    let allow_unencrypted = file.or("keys.disk.allow_unencrypted", boolean(), "false",
        "Allows key files without a passphrase. Anybody who can read them, or a copy of them, can then sign.");
    let is_moving = backend.choice == "pkcs11" && directory.is_some();
    if backend.choice == "pkcs11" && !is_moving && (passphrase_file.is_some() || previous_passphrase_file.is_some()) {
        file.report("keys.disk.directory", "is missing; name the directory of the old keys, or remove all of [keys.disk]");
    }
    if backend.choice != "disk" && !is_moving {
        return None;
    }
    let directory: PathBuf = backend.needs(file, "keys.disk.directory", "", directory)?;
    if data_dir.is_some_and(|data| directory.starts_with(data) || data.starts_with(&directory)) {
        file.report("keys.disk.directory",
            "must be outside data_dir, because data_dir can be copied and deleted and keys must not be");
    }
    Some(DiskKeys { directory, passphrase_file, previous_passphrase_file, allow_unencrypted })
}

#[rustfmt::skip]
fn token(file: &mut ConfigFile, backend: &Switch, old_files: Option<&DiskKeys>) -> Option<Pkcs11> {
    let uri = file.optional(URI, text(4_096), "the keys below name module, token and PIN file",
        "[PKCS#11 URI](guides/keys.md#keys-in-the-token) of the token. It can replace `module`, `token_label`, `token_serial` and `pin_file`.");
    let module = file.optional("keys.pkcs11.module", path(), "required with `keys.backend = \"pkcs11\"`",
        "PKCS#11 library of the HSM.");
    let label = file.optional("keys.pkcs11.token_label", text(32), "this or `token_serial` is required with `keys.backend = \"pkcs11\"`",
        "Label of the token. Exactly one token must match the label and the serial number, as far as they are set.");
    let serial = file.optional("keys.pkcs11.token_serial", text(16), "this or `token_label` is required with `keys.backend = \"pkcs11\"`",
        "Serial number of the token.");
    let pin_file = file.optional("keys.pkcs11.pin_file", path(), "this or `pin_credential` is required with `keys.backend = \"pkcs11\"`",
        "File with the user PIN.");
    let pin_credential = file.optional("keys.pkcs11.pin_credential", text(255), "this or `pin_file` is required with `keys.backend = \"pkcs11\"`",
        "Name of the systemd credential (`LoadCredential=`, `LoadCredentialEncrypted=`) with the user PIN: a file in `$CREDENTIALS_DIRECTORY`.");
    let login = file.or("keys.pkcs11.login", boolean(), "true",
        "`false` for a [token without a login](guides/keys.md#pin). Then no PIN is configured.");
    let init_parameters = file.optional("keys.pkcs11.init_parameters", text(4_096), "none are passed",
        "Text that the module receives when it is initialised (`pReserved` of `C_Initialize`). [NSS](guides/keys.md#supported-hsms) needs it.");
    let ignore_cka_local = file.or("keys.pkcs11.ignore_cka_local", boolean(), "false",
        "Accepts [keys whose `CKA_LOCAL` is false](guides/keys.md#keys-in-the-token), for tokens that report this for keys that they generated. All other checks of a key stay.");
    let wrappable_keys = file.or("keys.pkcs11.wrappable_keys", boolean(), "false",
        "Creates and accepts keys that may leave the HSM under a wrapping key, for [backups](guides/keys.md#backups-of-the-hsm). Must be the same on every server.");
    let sessions = file.or("keys.pkcs11.sessions", integer(1, 64), "4",
        "Number of PKCS#11 sessions that sign in parallel, each on its own thread.");
    let deadline = file.or("keys.pkcs11.deadline", duration(Duration::from_millis(100), MINUTE), "\"5s\"",
        "Longest time for a signature; then the caller gets an error.");
    let queue = file.or("keys.pkcs11.queue", integer(1, 65_536), "1024",
        "Most signatures that may wait for a session; further ones are refused at once.");
    let delete_expired_keys = file.or("keys.pkcs11.delete_expired_keys", boolean(), "false",
        "Deletes the key of an authority from the HSM [a day after it has expired](guides/keys.md#expired-keys). Keys on disk or in memory are always deleted then.");
    if backend.choice != "pkcs11" {
        return None;
    }
    let uri: Pkcs11Uri = match uri {
        Some(uri) => file.check(URI, uri.parse::<Pkcs11Uri>())?,
        None if file.has_problem(URI) => return None,
        None => Pkcs11Uri::default(),
    };
    let module = once(file, "keys.pkcs11.module", module, "module-path", uri.module);
    let label = once(file, "keys.pkcs11.token_label", label, "token", uri.label);
    let serial = once(file, "keys.pkcs11.token_serial", serial, "serial", uri.serial);
    let pin_file = once(file, "keys.pkcs11.pin_file", pin_file, "pin-source", uri.pin_file);
    let module = backend.needs(file, "keys.pkcs11.module", "", module);
    let token = match (label, serial) {
        (Some(label), Some(serial)) => Some(TokenName::Both { label, serial }),
        (Some(label), None) => Some(TokenName::Label(label)),
        (None, Some(serial)) => Some(TokenName::Serial(serial)),
        (None, None) => backend.needs(file, "keys.pkcs11.token_label", " (or token_serial)", None),
    };
    if !login && (pin_file.is_some() || pin_credential.is_some()) {
        file.report("keys.pkcs11.login", "is false, so the configured PIN has no effect; remove pin_file, pin_credential or pin-source");
    }
    let pin = match login {
        true => Some(pin_source(file, backend, pin_file, pin_credential)?),
        false => None,
    };
    Some(Pkcs11 {
        module: module?, token: token?, manufacturer: uri.manufacturer, model: uri.model, pin, init_parameters, ignore_cka_local, wrappable_keys, sessions, deadline, queue, delete_expired_keys,
        old_files: old_files.cloned().map(Box::new),
    })
}

/// A value that its own key or an attribute of the URI may set, but not both.
fn once<T>(
    file: &mut ConfigFile,
    key: &str,
    value: Option<T>,
    attribute: &str,
    of_uri: Option<T>,
) -> Option<T> {
    if value.is_some() && of_uri.is_some() {
        file.report(
            key,
            format!("is also set by {attribute} in {URI}; remove one"),
        );
    }
    value.or(of_uri)
}

fn pin_source(
    file: &mut ConfigFile,
    backend: &Switch,
    pin_file: Option<PathBuf>,
    credential: Option<String>,
) -> Option<PinSource> {
    const CREDENTIAL: &str = "keys.pkcs11.pin_credential";
    match (pin_file, credential) {
        (Some(_), Some(_)) => {
            let why = "cannot be combined with keys.pkcs11.pin_file; remove one";
            file.report(CREDENTIAL, why);
            None
        }
        (Some(path), None) => Some(PinSource::File(path)),
        (None, Some(name)) if matches!(&*name, "" | "." | "..") || name.contains(['/', '\0']) => {
            let why = "must be the name of a credential, as in LoadCredential=, not a path";
            file.report(CREDENTIAL, why);
            None
        }
        (None, Some(name)) => Some(PinSource::Credential(name)),
        // An invalid value is already reported.
        (None, None) if file.has_problem(CREDENTIAL) => None,
        (None, None) => backend.needs(file, "keys.pkcs11.pin_file", " (or pin_credential)", None),
    }
}
