//! Administrative calls: through an admin socket, or over the network.

use std::path::{Path, PathBuf};
use std::task::{Context, Poll};

use chancery_admin_client::RemoteCluster;
use chancery_api::spire::api::server::bundle::v1::GetBundleRequest;
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;
use chancery_api::spire::api::types::Bundle;
use futures::future::BoxFuture;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::transport::Channel;
use tower::{Service, ServiceExt as _};

use crate::fleet::dial;

/// The channel for administrative calls to one server. It connects on first use, and again after an
/// error.
#[derive(Clone)]
pub enum AdminChannel {
    /// The admin socket of a server on this machine.
    Socket(PathBuf, Channel),
    /// The agent port, with a sign-in or an SVID.
    Remote(RemoteCluster),
}

impl AdminChannel {
    /// A channel to the admin socket at `path`.
    pub fn to_socket(path: &Path) -> Self {
        Self::Socket(path.to_owned(), dial::admin(path.to_owned()))
    }

    /// Path of the admin socket, if the server is on this machine.
    pub fn socket(&self) -> Option<&Path> {
        match self {
            Self::Socket(path, _) => Some(path),
            Self::Remote(_) => None,
        }
    }

    /// The server's trust bundle.
    pub(super) async fn bundle(&self) -> Result<Bundle, Status> {
        let request = GetBundleRequest { output_mask: None };
        let response = BundleClient::new(self.clone()).get_bundle(request).await?;
        Ok(response.into_inner())
    }
}

impl Service<Request<Body>> for AdminChannel {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let channel = self.clone();
        Box::pin(async move {
            let response = match channel {
                Self::Socket(_, channel) => channel.oneshot(request).await.map_err(Into::into),
                Self::Remote(cluster) => cluster.call(request).await,
            };
            response.map_err(Status::from_error)
        })
    }
}
