//! The control file, and the interface with which tests write it.

use std::env;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::calls::Call;
use crate::devices::Device;
use crate::state::{Counts, State};

/// Environment variable with the path of the real module.
pub(crate) const MODULE: &str = "CHANCERY_SHIM_MODULE";
/// Environment variable with the path of the control file.
pub(crate) const CONTROL: &str = "CHANCERY_SHIM_CONTROL";

/// How the shim behaves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Control {
    /// Rate and latency of a typical HSM.
    pub profile: Option<Profile>,
    /// The HSM whose rules apply to sessions and keys.
    pub device: Option<Device>,
    /// Signatures per second of all processes together; overrides the profile.
    pub signatures_per_second: Option<u32>,
    /// Minimum time of a signature in microseconds; overrides the profile.
    pub sign_latency_us: Option<u64>,
    /// Faults by call; the first matching rule applies.
    pub rules: Vec<Rule>,
    /// A change of this number closes every open session, and with them the login.
    pub session_epoch: u64,
    /// The token is absent, and its sessions are lost.
    pub token_absent: bool,
    /// After the token was absent, keys are found only after the module was finalised and
    /// initialised again.
    pub keys_hidden_until_initialised: bool,
    /// Wrong PINs until the user PIN is locked; `None` means never.
    pub pin_tries: Option<u32>,
    /// The token's flags report wrong PINs.
    pub pin_flags: bool,
    /// The token's flags do not report wrong PINs, as with some tokens.
    pub pin_flags_hidden: bool,
    /// Sign with a different key of the same type, if there is one.
    pub swapped_keys: bool,
    /// Replaces the serial number of every initialised token.
    pub serial: Option<String>,
    /// The token reports a clock with this text.
    pub clock: Option<String>,
    /// A new key pair with this attribute is refused with `CKR_GENERAL_ERROR`.
    pub refused_attribute: Option<u64>,
}

/// Typical HSMs, by their ECDSA P-256 speed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Profile {
    /// 500 a second, 6 ms each: a card or USB device, or a vendor's smallest model.
    Small,
    /// 3,000 a second, 2 ms each: a mid-range network HSM.
    Medium,
    /// 10,000 a second, 1 ms each: the largest network HSMs.
    Large,
}

impl Profile {
    /// Every one.
    pub const ALL: [Self; 3] = [Self::Small, Self::Medium, Self::Large];

    /// Signatures per second, and microseconds for one.
    #[must_use]
    pub const fn speed(self) -> (u32, u64) {
        match self {
            Self::Small => (500, 6_000),
            Self::Medium => (3_000, 2_000),
            Self::Large => (10_000, 1_000),
        }
    }
}

/// When a rule applies to a call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum When {
    /// Instead of the call: the real module does not receive it.
    #[default]
    Instead,
    /// After the real module has finished the call: its answer is lost.
    After,
}

/// A fault for a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// The call.
    pub call: Call,
    /// The return code's name, such as `CKR_DEVICE_ERROR`.
    #[serde(default)]
    pub code: Option<String>,
    /// Whether it applies instead of the call or after it.
    #[serde(default)]
    pub when: When,
    /// The rule is inactive until this process has made that other call since the file changed.
    #[serde(default)]
    pub since: Option<Call>,
    /// Calls of this process that pass before the rule applies.
    #[serde(default)]
    pub skip: u64,
    /// Number of calls of this process that it applies to; `None` means all.
    #[serde(default)]
    pub times: Option<u64>,
    /// Delay before the call, in milliseconds.
    #[serde(default)]
    pub wait_ms: u64,
    /// The call hangs until the rule is removed.
    #[serde(default)]
    pub hang: bool,
    /// The process kills itself with SIGKILL.
    #[serde(default)]
    pub kill: bool,
}

impl Rule {
    /// A call that returns a code.
    #[must_use]
    pub fn fails(call: Call, code: &str) -> Self {
        Self {
            call,
            code: Some(code.to_owned()),
            when: When::Instead,
            since: None,
            skip: 0,
            times: None,
            wait_ms: 0,
            hang: false,
            kill: false,
        }
    }

    /// A call that hangs until the rule is removed.
    #[must_use]
    pub fn hangs(call: Call) -> Self {
        Self {
            code: None,
            hang: true,
            ..Self::fails(call, "")
        }
    }

    /// A call during which the process is killed.
    #[must_use]
    pub fn kills(call: Call, when: When) -> Self {
        Self {
            code: None,
            kill: true,
            when,
            ..Self::fails(call, "")
        }
    }

    /// Applies the rule only after a call of another function.
    #[must_use]
    pub fn since(self, call: Call) -> Self {
        Self {
            since: Some(call),
            ..self
        }
    }

    /// Applies the rule after `skip` calls that pass.
    #[must_use]
    pub fn skipping(self, skip: u64) -> Self {
        Self { skip, ..self }
    }

    /// Applies the rule to `times` calls only.
    #[must_use]
    pub fn times(self, times: u64) -> Self {
        Self {
            times: Some(times),
            ..self
        }
    }
}

impl Control {
    /// Reads a control file; an empty or missing one changes nothing.
    ///
    /// # Errors
    /// It cannot be read, or is not a control file.
    pub fn read(path: &Path) -> io::Result<Self> {
        match fs::read(path) {
            Ok(bytes) if bytes.is_empty() => Ok(Self::default()),
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(io::Error::from),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }

    /// Signatures per second and microseconds for one; zero means no limit.
    pub(crate) fn speed(&self) -> (u32, u64) {
        let (rate, latency) = self.profile.map_or((0, 0), Profile::speed);
        (
            self.signatures_per_second.unwrap_or(rate),
            self.sign_latency_us.unwrap_or(latency),
        )
    }
}

/// Controls the shims of all processes that share a control file.
#[derive(Clone, Debug)]
pub struct Steering {
    path: PathBuf,
}

impl Steering {
    /// Creates a control file without faults in `directory`.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn new(directory: &Path) -> io::Result<Self> {
        let steering = Self {
            path: directory.join("shim.json"),
        };
        steering.set(&Control::default())?;
        Ok(steering)
    }

    /// Changes the behaviour of the shims from the next call on, and of calls that hang.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn set(&self, control: &Control) -> io::Result<()> {
        let next = self.path.with_extension("next");
        fs::write(&next, serde_json::to_vec_pretty(control)?)?;
        fs::rename(&next, &self.path)
    }

    /// Environment variables for a process that uses `module` through the shim.
    #[must_use]
    pub fn environment(&self, module: &Path) -> [(&'static str, OsString); 2] {
        [
            (MODULE, module.as_os_str().to_owned()),
            (CONTROL, self.path.as_os_str().to_owned()),
        ]
    }

    /// Number of calls so far, from all processes.
    ///
    /// # Errors
    /// The state file cannot be read.
    pub fn counts(&self) -> io::Result<Counts> {
        State::open(&state_path(&self.path))?.counts()
    }
}

/// Path of the state that the processes share.
pub(crate) fn state_path(control: &Path) -> PathBuf {
    control.with_extension("state")
}

/// The shim that was built with the running program: in the same directory, or further up if the
/// program is a test.
#[must_use]
pub fn module_path() -> Option<PathBuf> {
    let program = env::current_exe().ok()?;
    let name = "libchancery_pkcs11_shim.so";
    program
        .ancestors()
        .map(|directory| directory.join(name))
        .find(|path| path.is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_written_control_file_is_equal() {
        let directory = tempfile::tempdir().expect("a directory");
        let steering = Steering::new(directory.path()).expect("writes");
        let control = Control {
            profile: Some(Profile::Medium),
            rules: vec![
                Rule::fails(Call::Sign, "CKR_DEVICE_ERROR").times(3),
                Rule::kills(Call::GenerateKeyPair, When::After),
            ],
            pin_tries: Some(3),
            ..Control::default()
        };
        steering.set(&control).expect("writes");
        assert_eq!(Control::read(&steering.path).expect("reads"), control);
    }

    #[test]
    fn read_unknown_key_fails() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("shim.json");
        fs::write(&path, r#"{"token_absnt": true}"#).expect("writes");
        assert!(Control::read(&path).is_err());
        fs::write(&path, "").expect("writes");
        assert_eq!(Control::read(&path).expect("empty"), Control::default());
    }
}
