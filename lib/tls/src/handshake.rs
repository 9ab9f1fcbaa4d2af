//! Reports the results of handshakes.
//!
//! Anybody can make a listener refuse a handshake, and security scanners do so on purpose. So
//! listeners only count refusals, and the refused node or agent raises the condition.

use std::io;

use chancery_conditions::catalogue::process::TLS_HANDSHAKE_REFUSED;
use rustls::AlertDescription::{HandshakeFailure, ProtocolVersion};
use rustls::Error::{AlertReceived, PeerIncompatible};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, server::TlsStream};

/// Performs a handshake for the listener `port`, and counts it by version and group.
///
/// # Errors
/// The handshake failed.
pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    port: &'static str,
    acceptor: &TlsAcceptor,
    stream: S,
) -> io::Result<TlsStream<S>> {
    let result = acceptor.accept(stream).await;
    let (version, group) = match result.as_ref().map(|stream| stream.get_ref().1) {
        Ok(session) => {
            let is_tls13 = session.protocol_version() == Some(rustls::ProtocolVersion::TLSv1_3);
            let group = session.negotiated_key_exchange_group();
            (if is_tls13 { "1.3" } else { "1.2" }, group)
        }
        Err(error) if matches!(cause(error), Some(PeerIncompatible(_))) => ("none", None),
        Err(_) => return result,
    };
    if let Some((_, name)) = crate::INSTALLED.get() {
        let group = group.and_then(|kx| kx.name().as_str()).unwrap_or("none");
        metrics::counter!(*name, "port" => port, "version" => version, "group" => group)
            .increment(1);
    }
    result
}

/// If the server at `address` accepted nothing that this process offered, raises the condition and
/// explains the error. Returns other errors of a handshake unchanged.
pub fn report_refusal(address: &str, error: io::Error) -> io::Error {
    let Some(AlertReceived(HandshakeFailure | ProtocolVersion)) = cause(&error) else {
        return error;
    };
    let why = format!(
        "{address} accepts none of the offered TLS versions, cipher suites or key exchange groups \
         ({error}); compare [tls] on both sides"
    );
    TLS_HANDSHAKE_REFUSED.note(address, &why);
    io::Error::new(error.kind(), why)
}

fn cause(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}
