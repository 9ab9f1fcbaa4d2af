//! The PROXY protocol, versions 1 and 2 ("The PROXY protocol", HAProxy), with which a load balancer
//! sends the address of its client to the agent port.
//!
//! Headers are accepted only from the configured ranges. Other connections that start with one are
//! closed. A trusted proxy may omit the header, or send one without a client (health checks): then
//! it is the client itself. Only the address of the client is used. Nothing after the header is
//! read, and headers have at most [`HEADER_BYTES_MAX`] bytes.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

use chancery_base::cidr::Cidr;

/// Longest header, in bytes. Version 1 has at most 107. Version 2 has 52, and a few hundred with
/// the extensions of proxies (names, TLS details).
pub const HEADER_BYTES_MAX: usize = 2_048;

const V1_BYTES_MAX: usize = 107;
/// `PROXY UNKNOWN` and the end of the line: the shortest header.
const V1_BYTES_MIN: usize = 15;
const V1_START: &[u8] = b"PROXY ";
const V2_START: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// Length of the fixed part, which ends with the length of the rest.
const V2_FIXED_BYTES: usize = 16;

/// A parsed header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// The client, if the header has one.
    pub client: Option<SocketAddr>,
    /// Length of the header in bytes. The client's data follows.
    pub length: usize,
}

/// The result of parsing the first bytes of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Parsed {
    /// The header has at least so many more bytes.
    More(usize),
    /// The header is complete.
    Whole(Header),
}

/// Why a header is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    /// It does not start like a header of either version.
    #[error("it is not a PROXY header")]
    Start,
    /// The line of version 1 is malformed.
    #[error("the line of version 1 is malformed")]
    Line,
    /// The version or the command is unknown.
    #[error("its version or command is unknown")]
    Command,
    /// The client does not use TCP over IPv4 or IPv6.
    #[error("its protocol is not TCP over IPv4 or IPv6")]
    Family,
    /// Too short for its addresses.
    #[error("it is shorter than its addresses")]
    Short,
    /// Too long.
    #[error("it is longer than {HEADER_BYTES_MAX} bytes")]
    Long,
}

/// Parses a header from its first bytes. Data after it is ignored.
///
/// # Errors
/// [`HeaderError`], as soon as no more data can make it valid.
pub fn parse(bytes: &[u8]) -> Result<Parsed, HeaderError> {
    let starts = |start: &[u8]| {
        let known = bytes.len().min(start.len());
        bytes[..known] == start[..known]
    };
    if starts(V1_START) {
        parse_v1(bytes)
    } else if starts(V2_START) {
        parse_v2(bytes)
    } else {
        Err(HeaderError::Start)
    }
}

fn parse_v1(bytes: &[u8]) -> Result<Parsed, HeaderError> {
    let looked_at = &bytes[..bytes.len().min(V1_BYTES_MAX)];
    let Some(end) = looked_at.windows(2).position(|pair| pair == b"\r\n") else {
        if bytes.len() >= V1_BYTES_MAX {
            return Err(HeaderError::Line);
        }
        let left = V1_BYTES_MIN.saturating_sub(bytes.len()).max(1);
        return Ok(Parsed::More(left));
    };
    let line = std::str::from_utf8(&bytes[..end]).map_err(|_| HeaderError::Line)?;
    let client = client_of_line(line).ok_or(HeaderError::Line)?;
    Ok(Parsed::Whole(Header {
        client,
        length: end + 2,
    }))
}

/// `PROXY TCP4 <client> <server> <client's port> <server's port>`. The outer option is `None` if the
/// line is malformed, the inner one if it has no client.
#[allow(clippy::option_option, reason = "malformed, or without a client")]
fn client_of_line(line: &str) -> Option<Option<SocketAddr>> {
    let mut words = line.strip_prefix("PROXY ")?.split(' ');
    let address = |family: &str, word: &str| match family {
        "TCP4" => word.parse::<Ipv4Addr>().ok().map(IpAddr::V4),
        _ => word.parse::<Ipv6Addr>().ok().map(IpAddr::V6),
    };
    let family = words.next()?;
    match family {
        // The rest of the line must be ignored.
        "UNKNOWN" => return Some(None),
        "TCP4" | "TCP6" => {}
        _ => return None,
    }
    let client = address(family, words.next()?)?;
    address(family, words.next()?)?;
    let client_port = port(words.next()?)?;
    port(words.next()?)?;
    words
        .next()
        .is_none()
        .then_some(Some(SocketAddr::new(client, client_port)))
}

/// A decimal port without a sign or leading zeros.
fn port(word: &str) -> Option<u16> {
    let plain = word.bytes().all(|b| b.is_ascii_digit()) && (word == "0" || !word.starts_with('0'));
    word.parse().ok().filter(|_| plain)
}

fn parse_v2(bytes: &[u8]) -> Result<Parsed, HeaderError> {
    let Some((fixed, rest)) = bytes.split_at_checked(V2_FIXED_BYTES) else {
        return Ok(Parsed::More(V2_FIXED_BYTES - bytes.len()));
    };
    let (command, family) = (fixed[12], fixed[13]);
    let rest_length = usize::from(u16::from_be_bytes([fixed[14], fixed[15]]));
    let length = V2_FIXED_BYTES + rest_length;
    if length > HEADER_BYTES_MAX {
        return Err(HeaderError::Long);
    }
    let addresses = match (command, family) {
        // The proxy itself connected: addresses must be ignored.
        (0x20, _) | (0x21, 0x00) => 0,
        (0x21, 0x11) => 12,
        (0x21, 0x21) => 36,
        (0x21, _) => return Err(HeaderError::Family),
        _ => return Err(HeaderError::Command),
    };
    if rest_length < addresses {
        return Err(HeaderError::Short);
    }
    let Some(rest) = rest.get(..rest_length) else {
        return Ok(Parsed::More(rest_length - rest.len()));
    };
    let client = match addresses {
        12 => v4(rest),
        36 => v6(rest),
        _ => None,
    };
    Ok(Parsed::Whole(Header { client, length }))
}

/// The addresses of client and server, then their ports.
fn v4(block: &[u8]) -> Option<SocketAddr> {
    let (client, rest) = block.split_first_chunk::<4>()?;
    let (_server, ports) = rest.split_first_chunk::<4>()?;
    let port = u16::from_be_bytes(*ports.first_chunk::<2>()?);
    Some(SocketAddr::new(Ipv4Addr::from(*client).into(), port))
}

fn v6(block: &[u8]) -> Option<SocketAddr> {
    let (client, rest) = block.split_first_chunk::<16>()?;
    let (_server, ports) = rest.split_first_chunk::<16>()?;
    let port = u16::from_be_bytes(*ports.first_chunk::<2>()?);
    Some(SocketAddr::new(Ipv6Addr::from(*client).into(), port))
}

/// Why the client of a connection is unknown.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProxyError {
    #[error(
        "it starts with a PROXY header, but api.proxy_protocol_trusted_cidrs does not contain its address"
    )]
    Untrusted,
    #[error("a trusted proxy sent an invalid PROXY header")]
    Header(#[from] HeaderError),
    #[error("reading the PROXY header failed")]
    Io(#[from] io::Error),
}

/// The configured address ranges of proxies.
#[derive(Debug, Clone, Default)]
pub(super) struct TrustedProxies(Vec<Cidr>);

impl TrustedProxies {
    pub(super) fn new(ranges: Vec<Cidr>) -> Self {
        Self(ranges)
    }

    /// Whether a header from this address is trusted.
    pub(super) fn contain(&self, source: IpAddr) -> bool {
        self.0.iter().any(|range| range.contains(source))
    }

    /// The client's address of a connection from `source`. Waits for the first bytes, and reads the
    /// header if there is one. The caller sets the time limit.
    pub(super) async fn client(
        &self,
        stream: &mut TcpStream,
        source: SocketAddr,
    ) -> Result<SocketAddr, ProxyError> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        // TLS starts with 0x16, so the first byte is enough.
        if !matches!(first, [b'P' | b'\r']) {
            return Ok(source);
        }
        if !self.contain(source.ip()) {
            return Err(ProxyError::Untrusted);
        }
        let mut bytes = Vec::new();
        loop {
            match parse(&bytes)? {
                Parsed::Whole(header) => return Ok(header.client.unwrap_or(source)),
                Parsed::More(count) => {
                    // `parse` limits the length.
                    let have = bytes.len();
                    bytes.resize(have + count, 0);
                    stream.read_exact(&mut bytes[have..]).await?;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A header of version 2.
    fn v2(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let length = u16::try_from(rest.len()).unwrap().to_be_bytes();
        [V2_START, &[command, family], &length, rest].concat()
    }

    fn client(bytes: &[u8]) -> Option<String> {
        match parse(bytes) {
            Ok(Parsed::Whole(header)) => {
                assert_eq!(header.length, bytes.len());
                header.client.map(|client| client.to_string())
            }
            other => panic!("{other:?}: {}", bytes.escape_ascii()),
        }
    }

    fn some(text: &str) -> Option<String> {
        Some(text.to_owned())
    }

    const V4: [u8; 12] = [198, 51, 100, 7, 192, 0, 2, 1, 0xdc, 0x04, 0x1f, 0x91];

    fn v6_block() -> Vec<u8> {
        let client: Ipv6Addr = "2001:db8::7".parse().unwrap();
        let server: Ipv6Addr = "2001:db8::1".parse().unwrap();
        [
            &client.octets()[..],
            &server.octets(),
            &[0xdc, 0x04, 0x1f, 0x91],
        ]
        .concat()
    }

    #[test]
    fn parse_both_versions_return_ipv4_and_ipv6_clients() {
        let line = b"PROXY TCP4 198.51.100.7 192.0.2.1 56324 8081\r\n";
        assert_eq!(client(line), some("198.51.100.7:56324"));
        let line = b"PROXY TCP6 2001:db8::7 2001:db8::1 56324 8081\r\n";
        assert_eq!(client(line), some("[2001:db8::7]:56324"));
        assert_eq!(client(&v2(0x21, 0x11, &V4)), some("198.51.100.7:56324"));
        assert_eq!(
            client(&v2(0x21, 0x21, &v6_block())),
            some("[2001:db8::7]:56324")
        );
        // Extensions after the addresses are ignored.
        let extended = [&V4[..], &[0x04, 0, 3, 1, 2, 3]].concat();
        assert_eq!(
            client(&v2(0x21, 0x11, &extended)),
            some("198.51.100.7:56324")
        );
    }

    #[test]
    fn parse_header_without_client_returns_none() {
        assert_eq!(client(b"PROXY UNKNOWN\r\n"), None);
        assert_eq!(client(b"PROXY UNKNOWN ffff::1 ::1 65535 65535\r\n"), None);
        assert_eq!(client(&v2(0x20, 0x00, &[])), None);
        assert_eq!(client(&v2(0x20, 0x11, &V4)), None);
        assert_eq!(client(&v2(0x21, 0x00, &[])), None);
    }

    #[test]
    fn parse_partial_header_asks_for_no_more_than_its_length() {
        let headers = [
            b"PROXY TCP4 198.51.100.7 192.0.2.1 56324 8081\r\n".to_vec(),
            b"PROXY UNKNOWN\r\n".to_vec(),
            v2(0x21, 0x11, &V4),
            v2(0x21, 0x21, &v6_block()),
        ];
        for header in headers {
            for end in 0..header.len() {
                match parse(&header[..end]) {
                    Ok(Parsed::More(count)) => {
                        assert!(count > 0 && end + count <= header.len(), "{end}: {count}");
                    }
                    other => panic!("{end}: {other:?}"),
                }
            }
            // The client's data follows.
            let followed = [header.as_slice(), b"\x16\x03\x01"].concat();
            let parsed = parse(&followed).unwrap();
            assert!(matches!(parsed, Parsed::Whole(h) if h.length == header.len()));
        }
    }

    #[test]
    fn parse_invalid_start_is_refused() {
        let refused: [(&[u8], HeaderError); 4] = [
            (b"\x16\x03\x01", HeaderError::Start),
            (b"PRI * HTTP/2.0\r\n", HeaderError::Start),
            (b"proxy UNKNOWN\r\n", HeaderError::Start),
            (b"\r\n\r\n\0\r\nQUIT\r", HeaderError::Start),
        ];
        for (bytes, error) in refused {
            assert_eq!(parse(bytes), Err(error), "{}", bytes.escape_ascii());
        }
        for line in [
            "PROXY TCP4 198.51.100.7 192.0.2.1 56324\r\n",
            "PROXY TCP4 198.51.100.7 192.0.2.1 56324 8081 9\r\n",
            "PROXY TCP4 198.51.100.7 192.0.2.1 56324 65536\r\n",
            "PROXY TCP4 198.51.100.7 192.0.2.1 +1 8081\r\n",
            "PROXY TCP4 198.51.100.7 192.0.2.1 01 8081\r\n",
            "PROXY TCP4  198.51.100.7 192.0.2.1 1 8081\r\n",
            "PROXY TCP4 2001:db8::7 192.0.2.1 1 8081\r\n",
            "PROXY TCP6 198.51.100.7 192.0.2.1 1 8081\r\n",
            "PROXY TCP6 fe80::1%eth0 ::1 1 8081\r\n",
            "PROXY UDP4 198.51.100.7 192.0.2.1 1 8081\r\n",
            "PROXY TCP4 host 192.0.2.1 1 8081\r\n",
            "PROXY UNKNOW\r\nxx",
            "PROXY \r\n        ",
        ] {
            assert_eq!(parse(line.as_bytes()), Err(HeaderError::Line), "{line:?}");
        }
    }

    #[test]
    fn parse_too_long_or_too_short_is_refused() {
        let padded = |length: usize| {
            let padding = "x".repeat(length - V1_BYTES_MIN - 1);
            format!("PROXY UNKNOWN {padding}\r\n").into_bytes()
        };
        assert_eq!(client(&padded(107)), None);
        assert_eq!(parse(&padded(108)), Err(HeaderError::Line));
        let tlv = |length: usize| v2(0x20, 0, &vec![0; length - V2_FIXED_BYTES]);
        assert_eq!(client(&tlv(2_048)), None);
        assert_eq!(parse(&tlv(2_049)), Err(HeaderError::Long));
        // The announced length is enough.
        assert_eq!(parse(&tlv(2_049)[..16]), Err(HeaderError::Long));
        assert_eq!(parse(&v2(0x21, 0x11, &V4[..11])), Err(HeaderError::Short));
        assert_eq!(
            parse(&v2(0x21, 0x21, &v6_block()[..35])),
            Err(HeaderError::Short)
        );
    }

    #[test]
    fn parse_unknown_family_or_command_is_refused() {
        for family in [0x12, 0x22, 0x31, 0x32, 0x10, 0x20, 0xff] {
            let header = v2(0x21, family, &[0; 216]);
            assert_eq!(parse(&header), Err(HeaderError::Family), "{family:#x}");
        }
        for command in [0x00, 0x10, 0x11, 0x22, 0x31, 0x2f] {
            let header = v2(command, 0x11, &V4);
            assert_eq!(parse(&header), Err(HeaderError::Command), "{command:#x}");
        }
    }
}
