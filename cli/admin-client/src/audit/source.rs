//! Reads events in the order of time: from all nodes through a server, or from directories.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use chancery_api::chancery::audit::v1 as api;
use chancery_api::chancery::audit::v1::audit_client::AuditClient;
use chancery_api::chancery::audit::v1::read_events_request::Start as WireStart;
use chancery_audit_log::read::{self, Cursor, Filter, Merge, Page, Position, Record, Start};
use chancery_audit_log::{LogName, Origin, SegmentName, Timestamp, copies, find_directories};
use chancery_base::environment::Stopwatch;
use chancery_base::printable;
use clap::Args;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::copies::Copies;
use crate::channel::Channel;
use crate::error::CliError;
use crate::input;
use crate::session::{ANSWER_BYTES_MAX, CALL_DEADLINE, Common, Session, request};

/// A node that did not answer is asked again after this time, so that it does not delay the others.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Flags that say where the events are.
#[derive(Debug, Args)]
pub(super) struct Place {
    /// Reads the audit directories at or below this path, and no server; may be repeated
    #[arg(long = "dir", value_name = "PATH")]
    dirs: Vec<PathBuf>,
    #[command(flatten)]
    pub common: Common,
}

impl Place {
    pub(super) fn is_server(&self) -> bool {
        self.dirs.is_empty()
    }

    pub(super) async fn open(
        &self,
        session: &Session<'_, '_>,
        cursor: Cursor,
    ) -> Result<Reading, CliError> {
        match self.dirs.is_empty() {
            true => Reading::of_server(session, cursor).await,
            false => Reading::of_directories(&self.dirs, cursor),
        }
    }
}

/// Who has a log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Holder {
    Node(u64),
    Directory(PathBuf),
}

impl std::fmt::Display for Holder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Node(node) => write!(f, "node {node}"),
            Self::Directory(path) => path.display().fmt(f),
        }
    }
}

/// One log that is being read.
#[derive(Clone)]
struct Stream {
    holder: Holder,
    log: LogName,
    /// Another server's copy, which is read in place of a node's own log.
    copy: Option<api::LogCopy>,
    /// The stream has only events that the node has lost, and no earlier reading has passed them.
    is_of_lost: bool,
}

/// Events that are being read.
pub struct Reading {
    client: Option<AuditClient<Channel>>,
    pub(super) directories: Vec<PathBuf>,
    /// As the server reported them.
    pub(super) former_nodes: BTreeMap<u64, i64>,
    pub(super) copies: Copies,
    merge: Merge,
    filter: Filter,
    /// By the number of the stream.
    streams: BTreeMap<usize, Stream>,
    /// Those that did not answer, and since when.
    failed: BTreeMap<Holder, Stopwatch>,
    warned: BTreeSet<String>,
    /// Warnings are kept from the user.
    is_quiet: bool,
}

impl Reading {
    /// Reads from the session's server.
    pub async fn of_server(session: &Session<'_, '_>, cursor: Cursor) -> Result<Self, CliError> {
        let client = AuditClient::new(session.channel().await?);
        let client = client.max_decoding_message_size(ANSWER_BYTES_MAX);
        Ok(Self::new(Some(client), Vec::new(), cursor))
    }

    /// Reads copies of audit directories.
    pub fn of_directories(paths: &[PathBuf], cursor: Cursor) -> Result<Self, CliError> {
        Ok(Self::new(None, directories(paths)?, cursor))
    }

    fn new(
        client: Option<AuditClient<Channel>>,
        directories: Vec<PathBuf>,
        cursor: Cursor,
    ) -> Self {
        Self {
            merge: merge(client.is_some(), cursor),
            client,
            directories,
            filter: Filter::default(),
            streams: BTreeMap::new(),
            failed: BTreeMap::new(),
            warned: BTreeSet::new(),
            is_quiet: false,
            former_nodes: BTreeMap::new(),
            copies: Copies::default(),
        }
    }

    /// For a caller that reports missing nodes itself.
    pub fn quiet(self) -> Self {
        let is_quiet = true;
        Self { is_quiet, ..self }
    }

    /// Another reading of the same logs, without warnings and without the nodes that did not answer.
    pub(super) fn again(&self) -> Self {
        Self {
            failed: self
                .failed
                .keys()
                .map(|holder| (holder.clone(), Stopwatch::start()))
                .collect(),
            copies: self.copies.clone(),
            ..Self::new(
                self.client.clone(),
                self.directories.clone(),
                Cursor::default(),
            )
            .quiet()
        }
    }

    /// Whether it reads from a server.
    pub fn is_of_server(&self) -> bool {
        self.client.is_some()
    }

    /// Forgets what was read, for another search.
    pub(super) fn rewind(&mut self) {
        (self.merge, self.streams) = (
            merge(self.is_of_server(), Cursor::default()),
            BTreeMap::new(),
        );
    }

    /// Reads these logs up to their current ends: from where they were left, or else from `start`.
    pub async fn begin(
        &mut self,
        session: &mut Session<'_, '_>,
        logs: &[LogName],
        start: Start,
        filter: &Filter,
    ) -> Result<(), CliError> {
        self.filter = filter.clone();
        let holders: Vec<_> = match &mut self.client {
            Some(client) => {
                let cluster = checkpoints(session, client).await?;
                self.former_nodes = cluster.former_nodes;
                if start == Start::Oldest
                    || !self.former_nodes.is_empty()
                    || !self.failed.is_empty()
                {
                    self.copies.refresh(session, client).await?;
                }
                let mut nodes = cluster.node_ids;
                let copied = self.copies.nodes().into_iter();
                nodes.extend(copied.filter(|node| self.former_nodes.contains_key(node)));
                nodes.into_iter().map(Holder::Node).collect()
            }
            None => self
                .directories
                .iter()
                .cloned()
                .map(Holder::Directory)
                .collect(),
        };
        for holder in holders {
            let has_failed = self
                .failed
                .get(&holder)
                .is_some_and(|since| since.elapsed() < RETRY_AFTER);
            let is_former = self.is_former(&holder);
            for log in logs.iter().copied() {
                let copy = match (has_failed, is_former) {
                    (false, false) => None,
                    // It was the copy that failed.
                    (true, true) => continue,
                    _ => match self.copy_of(&holder, log) {
                        None => continue,
                        copy => copy,
                    },
                };
                let name = match &holder {
                    Holder::Node(node) => Merge::stream_name(*node, log),
                    Holder::Directory(path) => path.join(log.as_str()).display().to_string(),
                };
                let holder = holder.clone();
                let stream = Stream {
                    holder,
                    log,
                    copy,
                    is_of_lost: false,
                };
                self.streams.insert(self.merge.open(&name, start), stream);
            }
        }
        for lost in self.copies.lost() {
            if start == Start::Oldest && logs.contains(&lost.log) {
                let number = self
                    .merge
                    .open_lost(lost.node, lost.log, lost.from, lost.end);
                let is_passed = self.merge.needed().contains(&(number, Start::At(lost.end)));
                let stream = Stream {
                    holder: Holder::Node(lost.node),
                    log: lost.log,
                    copy: Some(lost.copy.clone()),
                    is_of_lost: !is_passed,
                };
                self.streams.insert(number, stream);
            }
        }
        Ok(())
    }

    /// The next events; none at the end. `Reading::cursor` is after them.
    pub async fn next(&mut self, session: &mut Session<'_, '_>) -> Result<Vec<Record>, CliError> {
        loop {
            let records: Vec<_> = std::iter::from_fn(|| self.merge.pop()).collect();
            let needed = self.merge.needed();
            if !records.is_empty() || needed.is_empty() {
                return Ok(records);
            }
            let mut pages = JoinSet::new();
            for (number, start) in needed {
                let page = self.fetch(&self.streams[&number], start);
                pages.spawn(async move { (number, page.await) });
            }
            let pages = pages.join_all().await;
            if let Some(client) = &mut self.client
                && pages.iter().any(|(_, page)| page.is_err())
            {
                // If this server has failed too, the page says so.
                let _ = self.copies.refresh(session, client).await;
            }
            for (number, page) in pages {
                self.supply(session, number, page)?;
            }
        }
    }

    pub(super) fn cursor(&self) -> &Cursor {
        self.merge.cursor()
    }

    /// Whether this node has answered, and has all events that were asked for.
    pub fn is_complete(&self, node: u64) -> bool {
        let holder = Holder::Node(node);
        let start = format!("{holder},");
        self.streams.values().any(|read| read.holder == holder)
            && !self.is_former(&holder)
            && !self.failed.contains_key(&holder)
            && !self
                .warned
                .iter()
                .any(|warning| warning.starts_with(&start))
    }

    /// Fails if a node did not answer.
    pub(super) fn check_answered(&self) -> Result<(), CliError> {
        let names: Vec<_> = self.failed.keys().map(ToString::to_string).collect();
        match names.is_empty() {
            true => Ok(()),
            false => Err(CliError::Message(format!(
                "the result may be incomplete: the events of {} could not be read",
                names.join(" and ")
            ))),
        }
    }

    fn is_former(&self, holder: &Holder) -> bool {
        matches!(holder, Holder::Node(node) if self.former_nodes.contains_key(node))
    }

    fn copy_of(&self, holder: &Holder, log: LogName) -> Option<api::LogCopy> {
        match holder {
            Holder::Node(node) => self.copies.of(*node, log).cloned(),
            Holder::Directory(_) => None,
        }
    }

    fn fetch(
        &self,
        stream: &Stream,
        start: Start,
    ) -> impl Future<Output = Result<Page, Status>> + use<> {
        let Stream {
            holder, log, copy, ..
        } = stream.clone();
        let filter = self.filter.clone();
        let client = self.client.clone();
        async move {
            match (holder, client) {
                (Holder::Node(node_id), Some(mut client)) => {
                    let mut message = message(node_id, log, start, filter);
                    if let Some(copy) = copy {
                        message.node_id = copy.holder_id;
                        message.copy_of = copy.writer;
                    }
                    let call = client.read_events(request(message));
                    let answer = tokio::time::timeout(CALL_DEADLINE, call).await;
                    let answer = answer.map_err(|_| Status::unavailable("no answer"))??;
                    page(answer.into_inner())
                        .ok_or_else(|| Status::internal("its answer is malformed"))
                }
                (Holder::Directory(path), _) => {
                    let read =
                        tokio::task::spawn_blocking(move || read::page(&path, log, start, &filter));
                    let read = read
                        .await
                        .map_err(std::io::Error::from)
                        .and_then(|page| page);
                    read.map_err(|error| Status::unavailable(error.to_string()))
                }
                (Holder::Node(_), None) => Err(Status::internal("there is no server")),
            }
        }
    }

    fn supply(
        &mut self,
        session: &mut Session<'_, '_>,
        number: usize,
        page: Result<Page, Status>,
    ) -> Result<(), CliError> {
        let Stream {
            holder,
            log,
            copy,
            is_of_lost,
        } = self.streams[&number].clone();
        let mut warnings = Vec::new();
        match page {
            Ok(mut page) => {
                // Also without a match, which may be among the events that the copy lacks.
                if is_of_lost && let Some(copy) = &copy {
                    page.warnings.push(format!(
                        "the server has lost events, as after a restore of its disk; they come from the copy on node {}, which can lack the last ones",
                        copy.holder_id
                    ));
                }
                let placed = |text| format!("{holder}, {log} log: {text}");
                warnings.extend(page.warnings.drain(..).map(placed));
                if page.records.iter().any(|record| record.is_unsigned) {
                    warnings.push(format!("{holder} has events without a signature, which anybody could have added to a copy"));
                }
                let has_answered = copy.is_none() || self.is_former(&holder);
                if self
                    .failed
                    .get(&holder)
                    .is_some_and(|since| has_answered && since.elapsed() >= RETRY_AFTER)
                {
                    self.failed.remove(&holder);
                    self.warned
                        .retain(|warning| !warning.starts_with(&format!("{holder} did")));
                }
                self.merge.supply(number, page);
            }
            // The server that was called has failed, or refuses the request for every node.
            Err(status)
                if std::error::Error::source(&status).is_some()
                    || status.code() == Code::InvalidArgument =>
            {
                return Err(session.failure(status));
            }
            Err(status) => {
                let what = match (&holder, &copy) {
                    (_, Some(copy)) => format!(
                        "has a copy on node {}, which did not answer",
                        copy.holder_id
                    ),
                    (Holder::Node(_), _) => "did not answer".to_owned(),
                    (Holder::Directory(_), _) => "cannot be read".to_owned(),
                };
                warnings.push(format!("{holder} {what}: {}", status.message()));
                self.failed.insert(holder.clone(), Stopwatch::start());
                match self.copy_of(&holder, log).filter(|_| copy.is_none()) {
                    Some(copy) => {
                        warnings.push(format!(
                            "{holder} did not answer, so its events come from the copy on node {}, which can lack the last ones",
                            copy.holder_id
                        ));
                        let copy = Some(copy);
                        self.streams.insert(
                            number,
                            Stream {
                                holder,
                                log,
                                copy,
                                is_of_lost,
                            },
                        );
                    }
                    None => self.merge.skip(number),
                }
            }
        }
        warnings.retain(|warning| self.warned.insert(warning.clone()) && !self.is_quiet);
        let warnings: Vec<_> = warnings
            .iter()
            .map(|text| printable(text).into_owned())
            .collect();
        input::warn(&warnings, session.host())
    }
}

fn merge(is_of_server: bool, cursor: Cursor) -> Merge {
    match is_of_server {
        true => Merge::new(cursor),
        false => Merge::of_copies(cursor),
    }
}

/// The members and their checkpoints.
pub(super) async fn checkpoints(
    session: &mut Session<'_, '_>,
    client: &mut AuditClient<Channel>,
) -> Result<api::GetCheckpointsResponse, CliError> {
    let call = client.get_checkpoints(request(api::GetCheckpointsRequest::default()));
    session.call(call).await
}

/// The audit directories at or below these paths, each once, and their copies of the nodes that are not among them.
pub(super) fn directories(paths: &[PathBuf]) -> Result<Vec<PathBuf>, CliError> {
    let mut found = BTreeMap::new();
    for path in paths {
        let failed = |source| CliError::File {
            path: path.clone(),
            source,
        };
        let below = find_directories(path).map_err(failed)?;
        if below.is_empty() {
            return Err(no_log(path));
        }
        for directory in below {
            found
                .entry(directory.canonicalize().map_err(failed)?)
                .or_insert(directory);
        }
    }
    let mut directories = Vec::from_iter(found.into_values());
    let copies = copies::of_missing_nodes(&directories).map_err(|error| {
        CliError::Message(format!(
            "cannot read the copies of other servers' logs in the folder {}: {error}",
            copies::FOLDER
        ))
    })?;
    directories.extend(copies);
    Ok(directories)
}

fn no_log(path: &Path) -> CliError {
    CliError::Message(format!(
        "{} has no audit log; name the directory with the folders admin and issuance, or one above it",
        path.display()
    ))
}

fn message(node_id: u64, log: LogName, start: Start, filter: Filter) -> api::ReadEventsRequest {
    let matches = filter.matches.into_iter().map(|wanted| api::Match {
        fields: wanted.fields,
        values: wanted.values,
        is_prefix: wanted.is_prefix,
    });
    api::ReadEventsRequest {
        node_id,
        log: log.to_string(),
        start: match start {
            Start::Oldest => None,
            Start::Last(count) => Some(WireStart::Last(count)),
            Start::At(Position { segment, index }) => {
                let segment = segment.to_string();
                Some(WireStart::Position(api::Position { segment, index }))
            }
        },
        since: filter.since.map(Timestamp::micros),
        until: filter.until.map(Timestamp::micros),
        includes_valid: filter.includes_valid,
        matches: matches.collect(),
        copy_of: String::new(),
    }
}

fn page(answer: api::ReadEventsResponse) -> Option<Page> {
    let record = |event: api::Event| Record::new(Origin::parse(&event.origin)?, event.json);
    let next = match answer.next {
        Some(api::Position { segment, index }) => {
            let segment = SegmentName::parse(&segment)?;
            Some(Position { segment, index })
        }
        None => None,
    };
    Some(Page {
        records: answer
            .events
            .into_iter()
            .map(record)
            .collect::<Option<_>>()?,
        has_more: answer.has_more && next.is_some(),
        next,
        warnings: answer.warnings,
    })
}

/// The value of `-log`.
pub(super) fn log_name(text: &str) -> Result<LogName, &'static str> {
    LogName::parse(&text.to_lowercase())
        .ok_or("the logs are admin, issuance, refusals and checkpoints")
}

/// The logs that the user named, or else all but that of checkpoints.
pub(super) fn logs_or_default(named: &[LogName]) -> &[LogName] {
    match named {
        [] => &[LogName::Admin, LogName::Issuance, LogName::Refusals],
        named => named,
    }
}
