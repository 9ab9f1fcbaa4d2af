//! Paging of lists.
//!
//! Records are listed in insertion order. A page token is the sequence number of the last record of
//! a page, so it is valid on every node, after a restart and after a restore. Every page with
//! records has a token, even the last one: clients ask until the token is empty.
//!
//! A page ends at its size or at `PAGE_BYTES_MAX`, whichever comes first. Memory is allocated for
//! records found, never for the size requested. The registry is locked for one chunk at a time, so
//! that long lists do not delay the application of log entries.

use chancery_department::sight::Sight;
use prost::Message;
use tonic::Status;

/// Largest response that stock clients accept: gRPC's default.
pub const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// Size limit of the records of a page; leaves room for the other fields of the response.
pub const PAGE_BYTES_MAX: usize = 7 << 19;
/// Records read while the registry is locked.
const CHUNK: usize = 512;

/// The requested page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageRequest {
    /// All records in one response, or an error.
    All,
    /// At most `size` records after the sequence number `after`.
    Page {
        /// At least 1.
        size: usize,
        /// 0 for the first page.
        after: u64,
    },
}

/// One page of a list.
#[derive(Clone, Debug, PartialEq)]
pub struct Page<W> {
    /// The records that match the filter.
    pub items: Vec<W>,
    /// Token for the next page; empty after the last record.
    pub next: String,
}

impl PageRequest {
    /// Parses the fields of a list request; `what` is the prefix of the error message. As in SPIRE,
    /// a size of 0 or less requests all records, and the token is ignored.
    ///
    /// # Errors
    /// `InvalidArgument` if the token is not a number.
    pub fn new(what: &str, size: i32, token: &str) -> Result<Self, Status> {
        let Some(size) = usize::try_from(size).ok().filter(|size| *size > 0) else {
            return Ok(Self::All);
        };
        if token.is_empty() {
            return Ok(Self::Page { size, after: 0 });
        }
        // `parse` would also accept a sign.
        let digits = token.bytes().all(|b| b.is_ascii_digit());
        match token.parse() {
            Ok(after) if digits => Ok(Self::Page { size, after }),
            _ => Err(Status::invalid_argument(format!(
                "{what}: could not parse token '{token}'"
            ))),
        }
    }

    /// The same for a caller that may have received a sealed token.
    pub fn of_caller(sight: &Sight, what: &str, size: i32, token: &str) -> Result<Self, Status> {
        let foreign = || {
            Status::invalid_argument(format!("{what}: the token is not that of an earlier page"))
        };
        Self::new(
            what,
            size,
            &sight.open_page_token(token).ok_or_else(foreign)?,
        )
    }

    /// Collects the page. `next` returns records after a sequence number, in order, up to a limit.
    /// `convert` returns the message of a record, or `None` if the filter excludes it.
    pub async fn collect<R, W: Message>(
        self,
        next: impl Fn(u64, usize) -> Vec<R>,
        sequence: impl Fn(&R) -> u64,
        convert: impl Fn(&R) -> Option<W>,
    ) -> Result<Page<W>, Status> {
        let (size, mut after) = match self {
            Self::All => (usize::MAX, 0),
            Self::Page { size, after } => (size, after),
        };
        let mut page = Page {
            items: Vec::new(),
            next: String::new(),
        };
        let mut bytes = 0;
        loop {
            let records = next(after, CHUNK);
            let Some(last) = records.last() else {
                return Ok(page);
            };
            after = sequence(last);
            for record in &records {
                let Some(message) = convert(record) else {
                    continue;
                };
                bytes += field_bytes(&message);
                match self {
                    Self::All if bytes > RESPONSE_BYTES_MAX => return Err(too_large()),
                    // A page has at least one record, or the caller would never reach the next one.
                    Self::Page { .. } if bytes > PAGE_BYTES_MAX && !page.items.is_empty() => {
                        return Ok(page);
                    }
                    _ => {}
                }
                page.items.push(message);
                if self != Self::All {
                    page.next = sequence(record).to_string();
                }
                if page.items.len() == size {
                    return Ok(page);
                }
            }
            // Long lists must not block other calls on this thread.
            tokio::task::yield_now().await;
        }
    }
}

/// Counts matching records; reads them in chunks as [`PageRequest::collect`] does.
pub async fn count<R>(
    next: impl Fn(u64, usize) -> Vec<R>,
    sequence: impl Fn(&R) -> u64,
    matches: impl Fn(&R) -> bool,
) -> i32 {
    let (mut after, mut count) = (0, 0i32);
    loop {
        let records = next(after, CHUNK);
        let Some(last) = records.last() else {
            return count;
        };
        after = sequence(last);
        let found = records.iter().filter(|record| matches(record)).count();
        count = count.saturating_add(i32::try_from(found).unwrap_or(i32::MAX));
        tokio::task::yield_now().await;
    }
}

/// Encoded size of a message as an item of a repeated field, with a tag of one byte.
pub fn field_bytes<W: Message>(message: &W) -> usize {
    let length = message.encoded_len();
    1 + prost::length_delimiter_len(length) + length
}

fn too_large() -> Status {
    Status::resource_exhausted(format!(
        "the response is larger than {RESPONSE_BYTES_MAX} bytes; request pages with page_size"
    ))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use chancery_api::spire::api::types;
    use tonic::Code;

    use super::*;

    /// Collects from records with these sequence numbers and a text of `bytes` each.
    async fn collect(
        request: PageRequest,
        sequences: &[u64],
        bytes: usize,
        keep: impl Fn(u64) -> bool,
    ) -> Result<Page<types::Selector>, Status> {
        let next = |after: u64, limit: usize| {
            sequences
                .iter()
                .copied()
                .filter(|s| *s > after)
                .take(limit)
                .collect::<Vec<_>>()
        };
        let convert = |sequence: &u64| {
            keep(*sequence).then(|| types::Selector {
                r#type: sequence.to_string(),
                value: "x".repeat(bytes),
            })
        };
        request.collect(next, |s| *s, convert).await
    }

    fn names(page: &Page<types::Selector>) -> Vec<&str> {
        page.items.iter().map(|s| s.r#type.as_str()).collect()
    }

    #[test]
    fn page_request_token_must_be_decimal_number() {
        let parse = |token: &str| PageRequest::new("failed to list entries", 5, token);
        assert_eq!(parse("").unwrap(), PageRequest::Page { size: 5, after: 0 });
        assert_eq!(
            parse("42").unwrap(),
            PageRequest::Page { size: 5, after: 42 }
        );
        assert_eq!(
            parse(&u64::MAX.to_string()).unwrap(),
            PageRequest::Page {
                size: 5,
                after: u64::MAX
            }
        );
        for token in ["x", "-1", "+1", " 1", "1.0", "18446744073709551616"] {
            let status = parse(token).unwrap_err();
            assert_eq!(status.code(), Code::InvalidArgument);
            assert_eq!(
                status.message(),
                format!("failed to list entries: could not parse token '{token}'")
            );
        }
    }

    #[test]
    fn page_request_without_size_ignores_token() {
        for size in [0, -1] {
            assert_eq!(
                PageRequest::new("x", size, "nonsense").unwrap(),
                PageRequest::All
            );
        }
    }

    #[tokio::test]
    async fn collect_following_tokens_returns_every_record_once() {
        let sequences: Vec<u64> = (1..=1300).map(|n| n * 3).collect();
        let mut token = String::new();
        let mut seen = Vec::new();
        loop {
            let request = PageRequest::new("x", 500, &token).unwrap();
            let page = collect(request, &sequences, 1, |_| true).await.unwrap();
            seen.extend(names(&page).into_iter().map(|n| n.parse::<u64>().unwrap()));
            assert_eq!(page.next.is_empty(), page.items.is_empty());
            if page.next.is_empty() {
                break;
            }
            token = page.next;
        }
        assert_eq!(seen, sequences);
    }

    #[tokio::test]
    async fn collect_skips_filtered_records() {
        let sequences: Vec<u64> = (1..=5000).collect();
        let request = PageRequest::Page { size: 2, after: 0 };
        let page = collect(request, &sequences, 1, |s| s % 2000 == 0)
            .await
            .unwrap();
        assert_eq!(names(&page), ["2000", "4000"]);
        assert_eq!(page.next, "4000");
        let rest = collect(
            PageRequest::Page {
                size: 2,
                after: 4000,
            },
            &sequences,
            1,
            |s| s % 2000 == 0,
        );
        assert_eq!(
            rest.await.unwrap(),
            Page {
                items: vec![],
                next: String::new()
            }
        );
    }

    #[tokio::test]
    async fn collect_last_full_page_has_token() {
        let page = collect(
            PageRequest::Page { size: 3, after: 0 },
            &[1, 2, 3],
            1,
            |_| true,
        )
        .await
        .unwrap();
        assert_eq!(page.next, "3");
    }

    #[tokio::test]
    async fn collect_large_records_end_page_early() {
        let request = PageRequest::Page {
            size: 100,
            after: 0,
        };
        let page = collect(request, &[1, 2, 3, 4, 5], 1 << 20, |_| true)
            .await
            .unwrap();
        assert_eq!(names(&page), ["1", "2", "3"]);
        assert_eq!(page.next, "3");
        // A record that is too large is returned on a page of its own.
        let page = collect(request, &[1, 2], 5 << 20, |_| true).await.unwrap();
        assert_eq!(names(&page), ["1"]);
    }

    #[tokio::test]
    async fn collect_all_too_large_is_resource_exhausted() {
        let page = collect(PageRequest::All, &[1, 2, 3], 1 << 20, |_| true)
            .await
            .unwrap();
        assert_eq!((page.items.len(), page.next.as_str()), (3, ""));
        let status = collect(PageRequest::All, &[1, 2, 3, 4], 1 << 20, |_| true)
            .await
            .unwrap_err();
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert!(status.message().contains("page_size"));
    }

    #[tokio::test]
    async fn collect_huge_size_allocates_nothing() {
        let request = PageRequest::new("x", i32::MAX, "").unwrap();
        let page = collect(request, &[7], 1, |_| true).await.unwrap();
        assert!(page.items.capacity() < 100);
    }

    #[tokio::test]
    async fn count_reads_every_chunk() {
        let next = |after: u64, limit: usize| ((after + 1)..=2000).take(limit).collect::<Vec<_>>();
        assert_eq!(count(next, |s| *s, |s| s % 2 == 0).await, 1000);
    }
}
