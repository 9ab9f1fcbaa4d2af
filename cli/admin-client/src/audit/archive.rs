//! `audit archive`.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::Duration;

use chancery_api::chancery::audit::v1 as api;
use chancery_api::chancery::audit::v1::audit_client::AuditClient;
use chancery_audit_log::archive::{Archive, Copied, Piece, Wanted, has_event};
use chancery_audit_log::read::Position;
use chancery_audit_log::{LogName, SegmentName, Writer};
use chancery_base::printable;
use clap::Args;
use serde_json::json;
use tonic::Code;

use super::copies::{Copies, Lost};
use super::source::checkpoints;
use crate::channel::Channel;
use crate::error::CliError;
use crate::session::{ANSWER_BYTES_MAX, Common, Session, request};
use crate::{input, text};

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// `audit archive`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery audit archive /srv/audit -follow\n  \
    chancery audit search -dir /srv/audit -spiffeID spiffe://example.org/web\n  \
    chancery audit verify /srv/audit\n\n\
    The exit code is 1 if a server did not answer, or if events were lost since the last run.")]
pub struct Flags {
    /// The folder of the archive; it is created if it is missing
    #[arg(value_name = "DIR", value_parser = chancery_cli::not_stdout())]
    dir: PathBuf,
    /// Keeps running and copies new events; waits for servers that restart
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    pub(super) common: Common,
}

/// The open copies.
type Archives = BTreeMap<(Writer, LogName), Archive>;

/// Where a log is read.
struct Source {
    writer: Writer,
    log: LogName,
    /// The member that has it: the writer itself, or one with a copy.
    holder: u64,
}

impl Source {
    /// The events of this log that only a copy has.
    fn lost<'a>(&self, copies: &'a Copies) -> Vec<&'a Lost> {
        let lost = copies.lost().iter();
        lost.filter(|lost| (lost.node, lost.log) == (self.writer.node, self.log))
            .collect()
    }

    /// The other members whose copies may have events that the holder lacks.
    fn others(&self, copies: &Copies) -> BTreeSet<u64> {
        let with_lost = self.lost(copies).into_iter().map(|lost| &lost.copy);
        with_lost
            .chain(copies.of(self.writer.node, self.log))
            .map(|copy| copy.holder_id)
            .filter(|holder| *holder != self.holder)
            .collect()
    }
}

/// One pass over all logs.
#[derive(Default)]
struct Pass {
    events: u64,
    problems: Vec<String>,
}

impl Flags {
    pub(super) async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let mut client =
            AuditClient::new(session.channel().await?).max_decoding_message_size(ANSWER_BYTES_MAX);
        let _lock = self.lock()?;
        let (mut archives, mut copies) = (Archives::new(), Copies::default());
        let Pass {
            events,
            mut problems,
        } = self
            .pass(session, &mut client, &mut archives, &mut copies)
            .await?;
        input::warn(&problems, session.host())?;
        session.print_struct(&json!({"events": events, "problems": problems}), || {
            format!(
                "Copied {} to {}\n",
                text::count(events as usize, "new event", "new events"),
                self.dir.display()
            )
        })?;
        if !self.follow {
            return problems
                .is_empty()
                .then_some(())
                .ok_or(CliError::Batch("the archive is incomplete"));
        }
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let now = match self
                .pass(session, &mut client, &mut archives, &mut copies)
                .await
            {
                Ok(pass) => pass.problems,
                Err(error) if error.is_cluster_replaced() => return Err(error),
                Err(error) => vec![format!("{}; trying again", error.with_causes())],
            };
            input::warn(
                &Vec::from_iter(now.iter().filter(|new| !problems.contains(new)).cloned()),
                session.host(),
            )?;
            problems = now;
        }
    }

    fn lock(&self) -> Result<File, CliError> {
        let failed = |source| CliError::Write {
            path: self.dir.clone(),
            source,
        };
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.dir)
            .map_err(failed)?;
        let file = File::options()
            .append(true)
            .create(true)
            .open(self.dir.join("lock"))
            .map_err(failed)?;
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::WouldBlock) => Err(failed(io::Error::other(
                "another `chancery audit archive` is using it",
            ))),
            Err(TryLockError::Error(error)) => Err(failed(error)),
        }
    }

    async fn pass(
        &self,
        session: &mut Session<'_, '_>,
        client: &mut AuditClient<Channel>,
        archives: &mut Archives,
        copies: &mut Copies,
    ) -> Result<Pass, CliError> {
        let cluster = checkpoints(session, client).await?;
        copies.refresh(session, client).await?;
        let sources = sources(&cluster, copies)?;
        archives.retain(|(writer, _), _| sources.iter().any(|source| source.writer == *writer));
        let (mut pass, mut bytes) = (Pass::default(), 0);
        let mut silent = BTreeSet::new();
        for source in &sources {
            let (writer, log, holder) = (&source.writer, source.log, source.holder);
            if silent.contains(&holder) {
                continue;
            }
            let node = writer.node;
            let archive = match archives.entry((writer.clone(), log)) {
                Entry::Occupied(open) => Ok(open.into_mut()),
                Entry::Vacant(new) => {
                    Archive::open(&self.dir, writer, log).map(|archive| new.insert(archive))
                }
            };
            let mut copied = Copied::default();
            let others = source.others(copies);
            let fetch = async |wanted| {
                let piece = next_piece(session, client, source, &others, wanted).await?;
                bytes += piece.as_ref().map_or(0, |piece| piece.data.len());
                session.host().bar().show("KiB copied", bytes >> 10, 0);
                Ok(piece)
            };
            let result = async { archive?.update(&mut copied, fetch).await }.await;
            let placed = |text: &str| format!("node {node}, {log} log: {}", printable(text));
            pass.events += copied.events;
            pass.problems
                .extend(copied.gaps.iter().map(|gap| placed(gap)));
            match result.map_err(io::Error::downcast::<CliError>) {
                Ok(()) => {
                    let is_missing = |lost: &&Lost| {
                        !matches!(has_event(&self.dir, writer, log, lost.end), Ok(true))
                    };
                    let missing = source.lost(copies).into_iter().find(is_missing);
                    pass.problems.extend(missing.map(|lost| {
                        placed(&format!(
                            "the server has lost events that only the copy on node {} has, and this archive has already \
                             passed them; to save them, run `chancery audit archive` with a new folder",
                            lost.copy.holder_id
                        ))
                    }));
                }
                Err(Ok(CliError::Refused(status)))
                    if !matches!(
                        status.code(),
                        Code::PermissionDenied | Code::Unauthenticated
                    ) =>
                {
                    let why = printable(status.message());
                    pass.problems.push(if holder == node {
                        silent.insert(node);
                        format!("node {node} did not answer: {why}")
                    } else {
                        placed(&format!("cannot read its copy on node {holder}: {why}"))
                    });
                }
                Err(Ok(error)) => return Err(error),
                Err(Err(error)) => pass
                    .problems
                    .push(placed(&format!("cannot extend the archive: {error}"))),
            }
        }
        session.host().bar().erase();
        Ok(pass)
    }
}

/// The members' own logs, and the copies of former members' logs.
///
/// The copy of a member that does not answer is not read. It may lack events that the member still has, and an archive
/// cannot insert those later.
fn sources(
    cluster: &api::GetCheckpointsResponse,
    copies: &Copies,
) -> Result<Vec<Source>, CliError> {
    let parse = |writer: &str| {
        Writer::parse(writer)
            .ok_or_else(|| CliError::Answer("its cluster ID is invalid".to_owned()))
    };
    let mut sources = Vec::new();
    // The checkpoints first, so that none is ahead of the copy of its log.
    for log in LogName::ALL.into_iter().rev() {
        for holder in cluster.node_ids.iter().copied() {
            let writer = parse(&format!("chancery/{}/node-{holder}", cluster.cluster_id))?;
            sources.push(Source {
                writer,
                log,
                holder,
            });
        }
        for copy in cluster
            .former_nodes
            .keys()
            .filter_map(|node| copies.of(*node, log))
        {
            let (writer, holder) = (parse(&copy.writer)?, copy.holder_id);
            sources.push(Source {
                writer,
                log,
                holder,
            });
        }
    }
    Ok(sources)
}

/// The holder's next piece. If that begins a new segment, the holder may have lost events before it, so an earlier piece
/// of one of the `others` goes first.
async fn next_piece(
    session: &mut Session<'_, '_>,
    client: &mut AuditClient<Channel>,
    source: &Source,
    others: &BTreeSet<u64>,
    wanted: Wanted,
) -> io::Result<Option<Piece>> {
    let call = client.read_piece(request(message(source, source.holder, wanted)));
    let answer = session.call(call).await.map_err(io::Error::other)?;
    let Some(mut next) = piece(answer)? else {
        return Ok(None);
    };
    if wanted.is_extract || wanted.from == Some(next.at) {
        return Ok(Some(next));
    }
    for other in others {
        let call = client.read_piece(request(message(source, *other, wanted)));
        // A copy that cannot be read must not stop the archive. The pass reports lost events that it has missed.
        if let Ok(Ok(Some(copied))) = session.call(call).await.map(piece)
            && copied.at < next.at
        {
            next = Piece {
                is_newest: false,
                ..copied
            };
        }
    }
    Ok(Some(next))
}

fn message(source: &Source, holder: u64, wanted: Wanted) -> api::ReadPieceRequest {
    api::ReadPieceRequest {
        node_id: holder,
        log: source.log.to_string(),
        from: wanted.from.map(|from| api::Position {
            segment: from.segment.to_string(),
            index: from.index,
        }),
        is_extract: wanted.is_extract,
        copy_of: match holder == source.writer.node {
            true => String::new(),
            false => source.writer.to_string(),
        },
    }
}

fn piece(answer: api::Piece) -> io::Result<Option<Piece>> {
    let Some(api::Position { segment, index }) = answer.at else {
        return Ok(None);
    };
    let segment = SegmentName::parse(&segment)
        .ok_or_else(|| io::Error::other("the node's answer is malformed"))?;
    let api::Checkpoint { note, key } = answer.checkpoint.unwrap_or_default();
    Ok(Some(Piece {
        at: Position { segment, index },
        data: answer.data,
        key,
        checkpoint: note,
        size: answer.size,
        is_newest: answer.is_newest,
    }))
}
