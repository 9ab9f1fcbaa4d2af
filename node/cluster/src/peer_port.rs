//! Serves the port for the other members.

use chancery_api::chancery::peer::v1::control_server::ControlServer;
use chancery_api::chancery::peer::v1::raft_server::RaftServer;
use chancery_api::chancery::peer::v1::streams_server::StreamsServer;
use chancery_transport::{Limits, ListenError, PeerTls, Services, TcpPort, serve_peers};
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use crate::peer_keys::PeerKeys;
use crate::peers::MESSAGE_BYTES_MAX;
use crate::server::{PeerServer, pinned_only};

/// Serves `Raft`, `Streams`, `Control` and the `others` behind [`pinned_only`], until `stop`.
pub fn serve(
    port: TcpPort,
    tls: PeerTls,
    limits: Limits,
    keys: PeerKeys,
    peers: PeerServer,
    others: Services,
    stop: CancellationToken,
) -> BoxFuture<'static, Result<(), ListenError>> {
    let services = others
        .with(
            RaftServer::new(peers.clone())
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX),
        )
        .with(
            StreamsServer::new(peers.clone())
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX),
        )
        .with(
            ControlServer::new(peers)
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX),
        );
    let pinned = pinned_only(services, keys.clone());
    Box::pin(serve_peers(
        port,
        tls,
        limits,
        pinned,
        move |key| keys.knows(key),
        stop,
    ))
}
