//! The names of objects: `CLUSTER/KIND-POSITION-nodeID-KEY-DETAIL-RANDOM.age`.

use std::fmt;

use chancery_base::environment;

/// What an object is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A full backup.
    Backup,
    /// A piece of the admin log.
    Log,
    /// Records that a server was locked as stolen. Only its name and its time count.
    Locked,
}

impl Kind {
    fn as_str(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Log => "log",
            Self::Locked => "locked",
        }
    }
}

/// The name of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    /// ID of the cluster.
    pub cluster_id: String,
    /// What it is.
    pub kind: Kind,
    /// The log position of a backup. For other objects, that of their server when it sent them.
    pub log_index: u64,
    /// The server that has sent it, or the one that was locked.
    pub node_id: u64,
    /// The recovery key that opens it.
    pub key_id: String,
    /// The segment of a piece of the log; otherwise the time.
    pub detail: String,
    random: String,
}

impl Name {
    pub(crate) fn new(
        key: &crate::WriterKey,
        kind: Kind,
        log_index: u64,
        node_id: u64,
        detail: &str,
    ) -> Self {
        Self {
            cluster_id: key.cluster_id.clone(),
            kind,
            log_index,
            node_id,
            key_id: key.id(),
            detail: detail.replace(['-', ':'], ""),
            random: hex::encode(environment::random::<8>()),
        }
    }

    /// Reads the last two parts of a path. `None` for the objects of others.
    pub fn of_path(path: &str) -> Option<Self> {
        let mut parts = path.strip_suffix(".age")?.rsplit('/');
        let (file, cluster_id) = (parts.next()?, parts.next()?);
        let [kind, log_index, node, key_id, detail, random] = Vec::from_iter(file.split('-'))[..]
        else {
            return None;
        };
        let is_plain = path
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
        is_plain.then_some(Self {
            cluster_id: cluster_id.to_owned(),
            kind: [Kind::Backup, Kind::Log, Kind::Locked]
                .into_iter()
                .find(|known| known.as_str() == kind)?,
            log_index: log_index.parse().ok()?,
            node_id: node.strip_prefix("node")?.parse().ok()?,
            key_id: key_id.to_owned(),
            detail: detail.to_owned(),
            random: random.to_owned(),
        })
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            cluster_id,
            kind,
            log_index,
            node_id,
            key_id,
            detail,
            random,
        } = self;
        write!(
            f,
            "{cluster_id}/{}-{log_index:020}-node{node_id}-{key_id}-{detail}-{random}.age",
            kind.as_str()
        )
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn of_path_any_name_is_read_again_as_written(path in r"[a/-]{0,4}/(backup|log|x)-[0-9]{0,21}-node[0-9]{0,2}(-[a1é]{0,2}){2,4}\.age") {
            if let Some(name) = Name::of_path(&path) {
                prop_assert_eq!(Name::of_path(&name.to_string()), Some(name));
            }
        }
    }
}
