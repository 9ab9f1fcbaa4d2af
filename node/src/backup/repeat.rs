//! Records how a server was restored. A repeated restore applies nothing, so it may succeed only if it asks for the same.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use chancery_admin_client::audit::Moment;
use chancery_audit_log::read::{self, Filter, Start};
use chancery_audit_log::{LogName, Timestamp, copies, find_directories, writers};
use chancery_backup::store::Address;
use chancery_base::printable;
use chancery_commands::RestoreFlags;
use chancery_explain::shell_word;
use serde::{Deserialize, Serialize};

use super::{Backup, Options, Purpose};

/// File in the data directory. Its first line identifies the backup, and its second is a [`Request`] in JSON.
pub(super) const RESTORED_FROM: &str = "restored-from";

/// How a restore relates to what a data directory has.
pub(crate) enum Repeat {
    /// The directory was not restored from this backup.
    No,
    /// The same restore has finished there.
    Same,
    /// It was restored from this backup in another way; the text says how.
    Different(String),
}

/// What decides the result of a restore, besides the backup.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Request {
    options: Vec<String>,
    /// By node of the backup's cluster: the last event of its admin log in the archive, in Unix microseconds.
    archive_ends: BTreeMap<u64, i64>,
}

/// The flags that change the result. `-acceptIncompleteLog`, `-acceptNewRoots` and `-stolenCluster` only let a restore go ahead.
pub(super) fn deciding_flags(flags: &RestoreFlags) -> Vec<String> {
    let path = |path: &PathBuf| {
        let absolute = std::path::absolute(path).unwrap_or_else(|_| path.clone());
        let plain: PathBuf = absolute.components().collect();
        plain.display().to_string()
    };
    // An age stays an age, so that the same command is the same a minute later.
    let time = |moment: Moment, resolve: fn(Moment, i64) -> Timestamp| match moment {
        Moment::Ago(age) => format!("{}s", age.as_secs()),
        Moment::At(_) | Moment::Day(_) => resolve(moment, 0).to_string(),
    };
    let new_key = flags.new_recovery_key_file.as_ref();
    [
        ("-auditArchive", flags.audit_archive.as_ref().map(path)),
        ("-undoFrom", flags.undo_from.map(|t| time(t, Moment::start))),
        ("-undoUntil", flags.undo_until.map(|t| time(t, Moment::end))),
        ("-undoActor", flags.undo_actor.clone()),
        ("-newRecoveryKeyFile", new_key.map(path)),
    ]
    .into_iter()
    .filter_map(|(flag, value)| Some(format!("{flag} {}", shell_word(&value?))))
    .chain(flags.skip_replay.then(|| "-skipReplay".to_owned()))
    .collect()
}

impl Backup {
    /// Compares this restore with the one that made a data directory.
    pub(crate) fn repeat_in(&self, data_dir: &Path, options: &Options) -> Repeat {
        let record = std::fs::read_to_string(data_dir.join(RESTORED_FROM)).unwrap_or_default();
        let Some(request) = record.strip_prefix(&self.origin()) else {
            return Repeat::No;
        };
        let earlier = match request {
            // 0.5.0 wrote only the first line, and had no options.
            "" => Request::default(),
            json => match serde_json::from_str(json) {
                Ok(earlier) => earlier,
                Err(_) => return Repeat::No,
            },
        };
        let now = self.request(options);
        let is_newer = |(node, end): &(&u64, &i64)| earlier.archive_ends.get(*node) < Some(*end);
        let difference = if earlier.options != now.options {
            format!("{}, and this command is {}", earlier.how(), now.how())
        } else if let Some((node, _)) = now.archive_ends.iter().find(is_newer) {
            format!("before the archive had the latest events of node {node}")
        } else {
            return Repeat::Same;
        };
        Repeat::Different(format!(
            "this server was restored from this backup {difference}. A repeated restore cannot change that"
        ))
    }

    /// The contents of [`RESTORED_FROM`].
    pub(super) fn record(&self, options: &Options) -> serde_json::Result<String> {
        Ok(self.origin() + &serde_json::to_string(&self.request(options))?)
    }

    fn origin(&self) -> String {
        let header = &self.survey.header;
        let node = header.origin.as_ref().map_or(0, |origin| origin.node_id);
        let index = self.survey.applied.index;
        format!("{} {node} {index}\n", header.cluster_id)
    }

    fn request(&self, options: &Options) -> Request {
        let mut all = options.deciding_flags.clone();
        if options.purpose == Purpose::Drill {
            all.push("-drill".to_owned());
        }
        // It comes with the later events, which a file of the same backup lacks.
        if Address::is_meant(&self.name) {
            all.push("the address of an object store".to_owned());
        }
        let archive = options.audit_archive.as_deref();
        Request {
            options: all,
            archive_ends: archive
                .map(|archive| archive_ends(archive, &self.survey.cluster.id))
                .unwrap_or_default(),
        }
    }
}

impl Request {
    fn how(&self) -> String {
        match self.options.is_empty() {
            true => "without options".to_owned(),
            false => format!("with {}", printable(&self.options.join(" and "))),
        }
    }
}

/// Ignores other clusters, because the restored one may extend the same archive. The replay reports what cannot be read.
fn archive_ends(archive: &Path, cluster: &str) -> BTreeMap<u64, i64> {
    let own = find_directories(archive).unwrap_or_default();
    let copied = own
        .iter()
        .flat_map(|own| copies::directories(own).unwrap_or_default());
    let mut ends = BTreeMap::new();
    for directory in own.iter().cloned().chain(copied) {
        let last = read::page(
            &directory,
            LogName::Admin,
            Start::Last(1),
            &Filter::default(),
        )
        .ok()
        .and_then(|mut page| page.records.pop());
        let mut found = writers(&directory, LogName::Admin).unwrap_or_default();
        found.retain(|writer| writer.cluster == cluster);
        for writer in found {
            // If the machine has continued under another ID, this log is complete.
            let end = last
                .as_ref()
                .filter(|last| last.origin.writer == writer)
                .map_or(0, |last| last.time.micros());
            let known = ends.entry(writer.node).or_insert(end);
            *known = end.max(*known);
        }
    }
    ends
}
