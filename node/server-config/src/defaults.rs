//! The defaults that decide how safe a cluster is.
//!
//! A new cluster gets the safe set. Releases before 0.6.0 had SPIRE's, and their clusters keep it: the replicated state
//! records a cluster's set, and each member has a copy in its identity record, because it needs the set before it opens
//! its store.

use std::path::Path;
use std::time::Duration;

use chancery_base::duration::format_duration;
use chancery_base::package;
use chancery_config::{ConfigFile, one_of};
use chancery_issuance::upstream::Settings as Upstream;
use chancery_raft_store::identity_record::IdentityRecord;

use crate::{Config, Keys, Problem, environment, lifetimes};

const DAY: Duration = Duration::from_secs(24 * 3_600);
const ADMIN_SOCKET: &str = "api.admin_socket";

/// A set of defaults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Defaults {
    /// That of a new cluster.
    Safe,
    /// That of SPIRE, and of releases before 0.6.0.
    Spire,
}

impl Defaults {
    /// Lifetime of an authority. A parent cannot revoke the certificate of a cluster below it, so that is short-lived.
    /// Each restart can replace keys in memory, and their roots stay in the bundle until they expire.
    pub(crate) fn ca_ttl(self, keys: &Keys, has_parent: bool) -> Duration {
        match (self, keys) {
            (_, Keys::Memory) | (Self::Spire, Keys::Disk(_) | Keys::Plugin { .. }) => DAY,
            _ => Self::lasting_ca_ttl(has_parent),
        }
    }

    /// The same in the safe set, for keys that outlast a restart.
    pub fn lasting_ca_ttl(has_parent: bool) -> Duration {
        if has_parent { 7 * DAY } else { 365 * DAY }
    }

    /// How long expired agents may return. `root_ttl` is the lifetime of the cluster's roots, if it creates them itself.
    pub fn return_within(self, root_ttl: Option<Duration>) -> Duration {
        match self {
            Self::Safe => root_ttl.map_or(30 * DAY, lifetimes::root_known_for),
            Self::Spire => Duration::ZERO,
        }
    }

    pub(crate) fn admin_socket(self) -> &'static Path {
        Path::new(match self {
            Self::Safe => package::ADMIN_SOCKET,
            Self::Spire => "/tmp/spire-server/private/api.sock",
        })
    }

    /// Releases before 0.6.0 admitted 10,000 connections with any memory. An upgrade must not refuse hosts that were served.
    pub(crate) fn derived_connections_min(self) -> u32 {
        match self {
            Self::Safe => 0,
            Self::Spire => 10_000,
        }
    }

    pub(crate) fn own_keys_only(self) -> bool {
        self == Self::Safe
    }

    pub(crate) fn unique_subjects(self) -> bool {
        self == Self::Safe
    }

    pub(crate) fn allows_non_root_ports(self) -> bool {
        self == Self::Spire
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Safe => "safe",
            Self::Spire => "spire",
        }
    }

    /// The set of the cluster that a node belongs to, if it belongs to one.
    fn of_member(record: &IdentityRecord) -> Option<Self> {
        (record.node_id != 0).then_some(match record.has_safe_defaults {
            true => Self::Safe,
            false => Self::Spire,
        })
    }

    /// A start reports a record that cannot be read.
    fn of_data_dir(data_dir: &Path) -> Option<Self> {
        Self::of_member(&IdentityRecord::load(data_dir).ok()??)
    }
}

/// Reads the key `defaults`. A node that belongs to no cluster yet assumes the safe set.
#[rustfmt::skip]
pub(super) fn read(file: &mut ConfigFile, data_dir: Option<&Path>) -> Defaults {
    let named: Option<String> = file.optional("defaults", one_of(&["safe", "spire"]), "the set with which the cluster was created; for a new one, `\"safe\"`",
        "The [set of defaults](reference/configuration.md#defaults). `spire` is weaker. Clusters from before 0.6.0 have it.");
    match named.as_deref() {
        Some("spire") => Defaults::Spire,
        Some(_) => Defaults::Safe,
        None => data_dir.and_then(Defaults::of_data_dir).unwrap_or(Defaults::Safe),
    }
}

impl Config {
    /// What the file must decide because the safe set has no default for it. These are no errors of the file alone:
    /// until a node has joined a cluster, it does not know which set applies.
    pub fn missing_choices(&self) -> Vec<Problem> {
        if self.defaults == Defaults::Spire {
            return Vec::new();
        }
        let choices = self.open_choices().into_iter();
        let mut problems =
            Vec::from_iter(choices.map(|choice| Problem::new(choice.key, choice.advice)));
        if self.has_default(ADMIN_SOCKET) && self.api.admin_socket != self.defaults.admin_socket() {
            let advice = format!(
                "is required, because this user cannot create {}; name a path in a folder that only this user can change",
                self.defaults.admin_socket().display()
            );
            problems.push(Problem::new(ADMIN_SOCKET, advice));
        }
        problems
    }

    /// The same as one message, for a node that is about to create a cluster.
    pub fn unfit_to_found(&self) -> Option<String> {
        let missing = Vec::from_iter(self.missing_choices().iter().map(ToString::to_string));
        let list = missing.join(". ");
        (!missing.is_empty())
            .then(|| format!("the configuration is incomplete for a new cluster: {list}"))
    }

    /// Whether this configuration still applies after the node has joined or restored the cluster in `record`.
    pub fn fits(&self, record: &IdentityRecord) -> bool {
        let is_same_set = Defaults::of_member(record) == Some(self.defaults);
        (is_same_set || !self.has_default("defaults")) && self.missing_choices().is_empty()
    }

    /// One line for each key that the file leaves to SPIRE's set, if the safe set differs.
    pub fn weak_defaults(&self) -> Vec<String> {
        if self.defaults == Defaults::Safe {
            return Vec::new();
        }
        let choices = self.open_choices().into_iter();
        let mut lines = Vec::from_iter(
            choices.map(|choice| format!("{} is not set, so {}", choice.key, choice.effect)),
        );
        let has_parent = matches!(self.upstream, Some(Upstream::Parent(_)));
        let has_ports_open = self.node_attestors.built_in.allows_any_port();
        #[rustfmt::skip]
        let values = [
            ("issuance.ca_ttl", self.issuance.ca_ttl < Defaults::Safe.ca_ttl(&self.keys, has_parent),
                format!("a CA lasts only {}", format_duration(self.issuance.ca_ttl))),
            ("issuance.unique_subjects", !self.issuance.unique_subjects, "all X.509-SVIDs without a DNS name have the same subject".to_owned()),
            ("agents.return_within", true, "hosts cannot return after their SVID has expired".to_owned()),
            (ADMIN_SOCKET, true, "the admin socket is below /tmp, which all users share".to_owned()),
            ("oidc.own_keys_only", self.web.oidc.is_some(), "OIDC verifiers also accept the keys of other clusters".to_owned()),
            ("node_attestors.http_challenge.allow_non_root_ports", has_ports_open, "any user of a host can attest under its name".to_owned()),
        ];
        for (key, is_weaker, effect) in values {
            if is_weaker && self.has_default(key) {
                lines.push(format!("{key} is not set, so {effect}"));
            }
        }
        lines
    }

    /// A node that cannot create the safe socket may still join a cluster with SPIRE's set. It uses that socket
    /// meanwhile, and [`Self::missing_choices`] keeps it from doing so in any other cluster.
    pub(crate) fn with_usable_socket(mut self) -> Self {
        if self.has_default(ADMIN_SOCKET)
            && Defaults::of_data_dir(&self.data_dir).is_none()
            && environment::check_nearest_parent(&self.api.admin_socket).is_err()
        {
            self.api.admin_socket = Defaults::Spire.admin_socket().into();
        }
        self
    }

    fn has_default(&self, key: &str) -> bool {
        crate::values::get(&self.written.0, key).is_none()
    }

    #[rustfmt::skip]
    fn open_choices(&self) -> Vec<OpenChoice> {
        let attestors = &self.node_attestors.built_in;
        let is_plain = matches!(&self.keys, Keys::Disk(disk) if disk.passphrase_file.is_none()
            // The chart sets this key for older clusters too, whose administrators have chosen nothing.
            && (self.defaults == Defaults::Spire || !disk.allow_unencrypted));
        let all = [
            (self.has_default("keys.backend"), OpenChoice {
                key: "keys.backend",
                effect: "the CA is lost when all servers stop".into(),
                advice: "is required; use \"disk\" or \"pkcs11\", or \"memory\" for a test that may lose its CA at a restart".into(),
            }),
            (is_plain, OpenChoice {
                key: "keys.disk.passphrase_file",
                effect: "the CA keys are not encrypted".into(),
                advice: "is required; name a file with a passphrase, or set keys.disk.allow_unencrypted = true".into(),
            }),
            (attestors.lacks_dns_patterns(), OpenChoice {
                key: "node_attestors.http_challenge.allowed_dns_patterns",
                effect: "any client can attest as a host".into(),
                advice: "is required; list the names that may attest, or [\"*\"] to admit any client".into(),
            }),
            (attestors.lacks_aws_accounts(), OpenChoice {
                key: "node_attestors.aws_iid.allowed_account_ids",
                effect: "any AWS account can attest instances".into(),
                advice: "is required with assume_role, unless verify_organization is set; list the accounts that may attest, or [\"*\"] to admit any AWS account".into(),
            }),
        ];
        let jobs = self.sign_in.open_to_strangers().map(|provider| OpenChoice {
            key: "sign_in.jobs[].claims.repository_id",
            effect: format!("a stranger's repository can sign in as the job {:?}", provider.name),
            advice: format!("is required for the job {:?}, because a stranger's repository can have its other claims too; \
                outside GitHub, add `project_id` (GitLab) or `sub` instead", provider.name),
        });
        all.into_iter().filter_map(|(is_open, choice)| is_open.then_some(choice)).chain(jobs).collect()
    }
}

/// A key that the file lacks, and that has a default only in SPIRE's set.
struct OpenChoice {
    key: &'static str,
    /// What SPIRE's default does.
    effect: String,
    /// The error in the safe set.
    advice: String,
}
