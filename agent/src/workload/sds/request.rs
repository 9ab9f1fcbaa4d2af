//! Reads the `DiscoveryRequest`s of a call.
//!
//! Envoy lists all its extensions in each request, some 60 KiB, and every user of the host can start
//! many calls. So requests are not buffered: the reader keeps the few fields that the agent needs,
//! and skips the others as they arrive.

use std::collections::BTreeSet;

use bytes::{Buf as _, Bytes};
use chancery_api::envoy::config::core::v3::BuildVersion;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use prost::Message as _;
use prost_types::value::Kind;
use tonic::Status;
use tonic::body::Body;

use crate::workload::grpc::PREFIX_BYTES;

/// Largest request.
const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// Largest size of all resource names of a request.
const NAMES_BYTES_MAX: usize = 16 << 10;
/// Longest field that is kept; a SPIFFE ID has at most this size.
const FIELD_BYTES_MAX: u64 = 2 << 10;
/// Key in the metadata of Envoy's node that overrides the agent's setting of this name.
const DISABLE_VALIDATOR: &str = "disable_spiffe_cert_validation";

/// The parts of a request that the agent uses.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// `resource_names`, without empty ones.
    pub names: BTreeSet<String>,
    /// `type_url`.
    pub type_url: String,
    /// `response_nonce`.
    pub nonce: String,
    /// `node`.
    pub proxy: Option<Proxy>,
    /// The beginning of the message in `error_detail`.
    pub error: Option<String>,
}

/// What a proxy says about itself.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Proxy {
    /// Major and minor version.
    pub version: Option<(u32, u32)>,
    /// `disable_spiffe_cert_validation` in its metadata.
    pub disables_validator: Option<bool>,
}

/// An item of `google.protobuf.Struct.fields`.
#[derive(prost::Message)]
struct MetadataItem {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, optional, tag = "2")]
    value: Option<prost_types::Value>,
}

/// The requests in a body, until its end or the first error.
pub fn read_all(body: Body) -> BoxStream<'static, Result<Request, Status>> {
    let reader = Reader {
        body,
        chunk: Bytes::new(),
        position: 0,
    };
    let requests = stream::try_unfold(reader, async |mut reader| {
        // Boxed, so that an idle stream is small.
        let request = match reader.fill().await? {
            true => Some(Box::pin(reader.request()).await?),
            false => None,
        };
        Ok(request.map(|request| (request, reader)))
    });
    requests.boxed()
}

/// Reads one message that arrives in pieces of this size, for tests and the fuzz target.
pub(crate) fn read_in_pieces(message: &[u8], piece: usize) -> Result<Request, Status> {
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    let bytes = [&[0], &length.to_be_bytes()[..], message].concat();
    let pieces = Vec::from_iter(bytes.chunks(piece).map(Bytes::copy_from_slice));
    let frames = stream::iter(pieces).map(|piece| Ok::<_, Status>(Frame::data(piece)));
    let first = read_all(Body::new(StreamBody::new(frames)))
        .next()
        .now_or_never();
    first.flatten().ok_or_else(malformed)?
}

struct Reader {
    body: Body,
    /// Received and not read yet.
    chunk: Bytes,
    /// Number of bytes that were read. An `end` is the position after a message or a field.
    position: u64,
}

impl Reader {
    async fn request(&mut self) -> Result<Request, Status> {
        let prefix = self.bytes(self.position + PREFIX_BYTES as u64).await?;
        let mut prefix = prefix.as_slice();
        if prefix.get_u8() != 0 {
            return Err(Status::unimplemented(
                "compression is not supported; send requests uncompressed",
            ));
        }
        let length = u64::from(prefix.get_u32());
        if length > MESSAGE_BYTES_MAX {
            return Err(Status::out_of_range(format!(
                "the request has {length} bytes, the limit is {MESSAGE_BYTES_MAX}"
            )));
        }
        let end = self.position + length;
        let (mut request, mut names_bytes) = (Request::default(), 0);
        while let Some((number, end)) = self.field(end).await? {
            match number {
                2 => {
                    self.node(end, request.proxy.get_or_insert_default())
                        .await?
                }
                3 => {
                    let name = self.text(end).await?;
                    // Short names need memory too.
                    names_bytes += name.len().max(size_of::<String>());
                    if names_bytes > NAMES_BYTES_MAX {
                        return Err(Status::out_of_range(format!(
                            "the resource names have more than {NAMES_BYTES_MAX} bytes"
                        )));
                    }
                    request
                        .names
                        .extend(Some(name).filter(|name| !name.is_empty()));
                }
                4 => request.type_url = self.text(end).await?,
                5 => request.nonce = self.text(end).await?,
                6 => {
                    self.error(end, request.error.get_or_insert_default())
                        .await?
                }
                _ => {}
            }
            self.skip(end).await?;
        }
        Ok(request)
    }

    /// Reads an `envoy.config.core.v3.Node`.
    async fn node(&mut self, end: u64, proxy: &mut Proxy) -> Result<(), Status> {
        while let Some((number, end)) = self.field(end).await? {
            if number == 3 {
                self.metadata(end, proxy).await?;
            } else if number == 8 && self.is_small(end) {
                let build = BuildVersion::decode(self.bytes(end).await?.as_slice());
                let version = build.map_err(|_| malformed())?.version.unwrap_or_default();
                proxy.version = Some((version.major_number, version.minor_number));
            }
            self.skip(end).await?;
        }
        Ok(())
    }

    /// Reads a `google.protobuf.Struct`.
    async fn metadata(&mut self, end: u64, proxy: &mut Proxy) -> Result<(), Status> {
        while let Some((number, end)) = self.field(end).await? {
            if number == 1 && self.is_small(end) {
                let item = MetadataItem::decode(self.bytes(end).await?.as_slice());
                let item = item.map_err(|_| malformed())?;
                if item.key == DISABLE_VALIDATOR {
                    proxy.disables_validator = item.value.and_then(|value| boolean(&value.kind?));
                }
            }
            self.skip(end).await?;
        }
        Ok(())
    }

    /// Reads a `google.rpc.Status`.
    async fn error(&mut self, end: u64, message: &mut String) -> Result<(), Status> {
        while let Some((number, end)) = self.field(end).await? {
            if number == 2 {
                let start = self.bytes(end.min(self.position + FIELD_BYTES_MAX)).await?;
                *message = String::from_utf8_lossy(&start).into_owned();
            }
            self.skip(end).await?;
        }
        Ok(())
    }

    /// Number and end of the next length-delimited field of a message. Skips numeric fields.
    async fn field(&mut self, message_end: u64) -> Result<Option<(u64, u64)>, Status> {
        while self.position < message_end {
            let key = self.varint().await?;
            // Wire types of the protobuf encoding.
            let (length, is_delimited) = match key & 7 {
                0 => self.varint().await.map(|_| (0, false))?,
                1 => (8, false),
                2 => (self.varint().await?, true),
                5 => (4, false),
                _ => return Err(malformed()),
            };
            let end = self.position.saturating_add(length);
            if end > message_end {
                return Err(malformed());
            }
            if is_delimited {
                return Ok(Some((key >> 3, end)));
            }
            self.skip(end).await?;
        }
        Ok(None)
    }

    fn is_small(&self, end: u64) -> bool {
        end - self.position <= FIELD_BYTES_MAX
    }

    async fn text(&mut self, end: u64) -> Result<String, Status> {
        if !self.is_small(end) {
            return Err(Status::out_of_range(format!(
                "a name in the request has more than {FIELD_BYTES_MAX} bytes"
            )));
        }
        String::from_utf8(self.bytes(end).await?).map_err(|_| malformed())
    }

    async fn varint(&mut self) -> Result<u64, Status> {
        let mut value = 0;
        for shift in (0..u64::BITS).step_by(7) {
            if self.chunk.is_empty() && !self.fill().await? {
                break;
            }
            let byte = self.chunk.get_u8();
            self.position += 1;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(malformed())
    }

    async fn bytes(&mut self, end: u64) -> Result<Vec<u8>, Status> {
        let mut bytes = Vec::new();
        self.read(end, |part| bytes.extend(part)).await?;
        Ok(bytes)
    }

    async fn skip(&mut self, end: u64) -> Result<(), Status> {
        self.read(end, |_| {}).await
    }

    async fn read(&mut self, end: u64, mut each: impl FnMut(&[u8])) -> Result<(), Status> {
        while self.position < end {
            if self.chunk.is_empty() && !self.fill().await? {
                return Err(malformed());
            }
            let left = usize::try_from(end - self.position).unwrap_or(usize::MAX);
            let length = left.min(self.chunk.len());
            each(&self.chunk[..length]);
            self.chunk.advance(length);
            self.position += length as u64;
        }
        Ok(())
    }

    /// Waits for data. Returns false at the end of the body.
    async fn fill(&mut self) -> Result<bool, Status> {
        while self.chunk.is_empty() {
            // An empty chunk still holds the connection's receive buffer.
            self.chunk = Bytes::new();
            let Some(frame) = self.body.frame().await else {
                return Ok(false);
            };
            self.chunk = frame?.into_data().unwrap_or_default();
        }
        Ok(true)
    }
}

/// A boolean, or a string that Go's `strconv.ParseBool` accepts.
fn boolean(value: &Kind) -> Option<bool> {
    match value {
        Kind::BoolValue(value) => Some(*value),
        Kind::StringValue(text) => match text.as_str() {
            "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
            "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
            _ => None,
        },
        _ => None,
    }
}

fn malformed() -> Status {
    Status::invalid_argument("the request is not a valid DiscoveryRequest")
}
