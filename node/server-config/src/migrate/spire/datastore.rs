//! SPIRE's datastore. Chancery does not read it, so a first start over it would lose its entries and bans.

use std::path::PathBuf;

use chancery_config::spire::{Found, Section};

/// Where a `server.conf` says that SPIRE has its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Datastore {
    /// In this SQLite file.
    File(PathBuf),
    /// In a database server, or at a place that the file does not show.
    Elsewhere,
}

impl Datastore {
    /// `None` if the file has no datastore that outlasts SPIRE's process.
    pub(super) fn of(data: &mut Section<'_>) -> Option<Self> {
        let mut text = |key| data.take(key).as_ref().map(Found::text)?.ok();
        let (kind, connection) = (text("database_type"), text("connection_string"));
        let Some(connection) = connection.filter(|_| kind.as_deref() == Some("sqlite3")) else {
            return Some(Self::Elsewhere);
        };
        let uri = connection.strip_prefix("file:").unwrap_or(&connection);
        let (path, options) = uri.split_once('?').unwrap_or((uri, ""));
        let is_in_memory = path == ":memory:" || options.split('&').any(|o| o == "mode=memory");
        (!is_in_memory).then(|| Self::File(path.into()))
    }

    /// Says where the data is, unless there is certainly none.
    pub fn sign_of_data(&self) -> Option<String> {
        match self {
            Self::File(path) if matches!(path.try_exists(), Ok(false)) => None,
            Self::File(path) => Some(format!("SPIRE's database {} exists", path.display())),
            Self::Elsewhere => Some("the file names a database that SPIRE may have used".into()),
        }
    }
}
