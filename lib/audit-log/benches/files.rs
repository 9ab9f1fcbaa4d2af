//! Writes an issuance log, searches, copies and verifies it, each beside the limit of this machine.
//!
//! `AUDIT_EVENTS` sets the number of events. With `AUDIT_DIRECTORY` the log stays there.

#![allow(clippy::print_stdout, reason = "it prints its figures")]

use std::error::Error;
use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use chancery_audit_log::archive::{Copied, piece};
use chancery_audit_log::copies::Copies;
use chancery_audit_log::read::{Filter, Match, Start, page};
use chancery_audit_log::verify::{Kept, verify};
use chancery_audit_log::write::{Log, Retention};
use chancery_audit_log::{Events, LogName, SigningKey, Timestamp, Writer, fingerprint};
use chancery_base::environment::{Stopwatch, now};

const BATCH: u64 = 100;
/// Each of them gets an SVID every half hour.
const WORKLOADS: u64 = 100_000;

fn main() -> Result<(), Box<dyn Error>> {
    let count: u64 = std::env::var("AUDIT_EVENTS").map_or(Ok(200_000), |text| text.parse())?;
    let temporary = tempfile::tempdir()?;
    let directory = std::env::var_os("AUDIT_DIRECTORY");
    let directory = directory.map_or_else(|| temporary.path().to_owned(), PathBuf::from);

    let (seconds, ()) = timed(|| write(&directory, count))?;
    println!(
        "write {count} events: {:.0} a second",
        count as f64 / seconds
    );
    let (limit, bytes) = timed(|| read_files(&directory, &mut |_| ()))?;
    println!(
        "read their files: {limit:.2} s, {} bytes per event",
        bytes / count
    );
    let (seconds, found) = timed(|| search(&directory))?;
    println!(
        "search by SPIFFE ID: {seconds:.2} s, {:.1} times as long; {found} found",
        seconds / limit
    );
    let holder = tempfile::tempdir()?;
    let (seconds, ()) = timed(|| copy(&directory, holder.path()))?;
    println!("copy: {:.1} µs per event", seconds * 1e6 / count as f64);
    let (limit, _) = timed(|| read_files(&directory, &mut |bytes| drop(fingerprint(bytes))))?;
    let (seconds, report) =
        timed(|| Ok(verify(&[directory], Kept::default(), false, &mut |_| ())?))?;
    assert!(
        report.problems.is_empty() && report.events >= count,
        "{report:?}"
    );
    println!(
        "verify: {:.0} events a second, {:.1} times as long as SHA-256 of the files",
        count as f64 / seconds,
        seconds / limit
    );
    Ok(())
}

type Outcome<T> = Result<T, Box<dyn Error>>;

fn timed<T>(work: impl FnOnce() -> Outcome<T>) -> Outcome<(f64, T)> {
    let watch = Stopwatch::start();
    let result = work()?;
    Ok((watch.elapsed().as_secs_f64(), result))
}

fn id(workload: u64) -> String {
    format!(
        "spiffe://example.org/ns/team-{}/sa/service-{workload}",
        workload % 100
    )
}

fn writer() -> Writer {
    Writer {
        cluster: "0ac801ca-692f-46e7-be17-eec835bb60d6".into(),
        node: 1,
    }
}

/// The work of both servers on their files, without the network between them.
fn copy(directory: &Path, holder: &Path) -> Outcome<()> {
    let mut copies = Copies::new(holder, LogName::Issuance);
    loop {
        let mut copied = Copied::default();
        let fetch = |wanted| piece(directory, LogName::Issuance, wanted);
        copies.update(&writer(), u64::MAX, &mut copied, fetch)?;
        if copied.events == 0 {
            return Ok(());
        }
    }
}

/// Events with the fields and lengths of `workload_x509_svid`.
fn write(directory: &Path, count: u64) -> Outcome<()> {
    let key = Arc::new(SigningKey::derive(writer(), b"benchmark"));
    let (bytes, age) = (1 << 40, Duration::MAX);
    let log = Log::new(directory, LogName::Issuance, key, Retention { bytes, age });
    let uuid = |number: u64| format!("{number:08x}-692f-46e7-be17-eec835bb60d6");
    for first in (0..count).step_by(BATCH as usize) {
        let seconds = now() - i64::try_from((count - first) * 1_800 / WORKLOADS)?;
        let agent = uuid(first % WORKLOADS / BATCH);
        let mut events = Events::default();
        for number in first..count.min(first + BATCH) {
            events
                .add("workload_x509_svid")
                .field(
                    "caller",
                    format!("spiffe://example.org/spire/agent/k8s_psat/prod/{agent}"),
                )
                .field("entry", uuid(number % WORKLOADS))
                .field("revision", 0)
                .field("id", id(number % WORKLOADS))
                .field(
                    "serial",
                    ((u128::MAX / u128::from(number + 1)) | (1 << 127)).to_string(),
                )
                .field("authority", "0ba1f6c9d2e34f5a6b7c8d9e0f1a2b3c4d5e6f70")
                .field("expires_at", seconds + 3_600)
                .field("fingerprint", fingerprint(&number.to_be_bytes()));
        }
        let time = Timestamp::from_seconds(seconds);
        log.append(time, &events)?;
        log.rotate(time)?;
    }
    Ok(log.finish_segment()?)
}

fn search(directory: &Path) -> Outcome<usize> {
    let filter = Filter {
        matches: vec![Match::new(&["id", "spiffe_id"], &id(4_711))],
        ..Filter::default()
    };
    let (mut found, mut start) = (0, Start::Oldest);
    loop {
        let page = page(directory, LogName::Issuance, start, &filter)?;
        found += page.records.len();
        match page.next.filter(|_| page.has_more) {
            Some(next) => start = Start::At(next),
            None => return Ok(found),
        }
    }
}

/// Reads every file below `dir`. Returns the number of bytes.
fn read_files(dir: &Path, each: &mut dyn FnMut(&[u8])) -> Outcome<u64> {
    let (mut bytes, mut buffer) = (0, Vec::new());
    for item in fs::read_dir(dir)? {
        let item = item?;
        if item.file_type()?.is_dir() {
            bytes += read_files(&item.path(), each)?;
        } else {
            buffer.clear();
            bytes += File::open(item.path())?.read_to_end(&mut buffer)? as u64;
            each(&buffer);
        }
    }
    Ok(bytes)
}
