//! What the gRPC clients of the verbs send their calls through.

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use http::{Request, Response};
use tonic::body::Body;
use tower::{BoxError, Service, ServiceExt as _};

use crate::network::Network;
use crate::version_check::VersionCheck;

type Answer = Pin<Box<dyn Future<Output = Result<Response<Body>, BoxError>> + Send>>;

/// A connection to an admin socket, or to the nodes of a cluster. It fails the calls of a server that is too old.
#[derive(Clone)]
pub struct Channel {
    route: Route,
    version: VersionCheck,
}

/// The connection itself, without any check.
#[derive(Clone)]
pub(crate) enum Route {
    /// To the admin socket at this path.
    Socket(PathBuf, tonic::transport::Channel),
    /// To a cluster on the network.
    Network(Arc<Network>),
}

impl Channel {
    /// To a cluster on the network.
    pub fn of_network(network: Arc<Network>) -> Self {
        Self::new(Route::Network(network))
    }

    pub(crate) fn new(route: Route) -> Self {
        Self {
            route,
            version: VersionCheck::default(),
        }
    }

    /// Shares the check with other channels to the same server, so that they ask for its version only once.
    pub(crate) fn sharing(self, version: &VersionCheck) -> Self {
        Self {
            version: version.clone(),
            ..self
        }
    }

    /// The server of the last call, for messages: `unix:PATH` or `HOST:PORT`.
    pub fn server(&self) -> String {
        self.route.server()
    }
}

impl Route {
    pub(crate) fn server(&self) -> String {
        match self {
            Self::Socket(path, _) => format!("unix:{}", path.display()),
            Self::Network(network) => network.server(),
        }
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = Answer;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Answer {
        let Self { mut route, version } = self.clone();
        Box::pin(async move {
            let path = request.uri().path().to_owned();
            version.before(&route, &path).await?;
            let (head, body) = route.call(request).await?.into_parts();
            version.after(&route, &path, &head.headers).await?;
            Ok(Response::from_parts(head, body))
        })
    }
}

impl Service<Request<Body>> for Route {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = Answer;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Answer {
        let route = self.clone();
        Box::pin(async move {
            match route {
                Self::Socket(_, channel) => Ok(channel.oneshot(request).await?),
                Self::Network(network) => network.call(request).await,
            }
        })
    }
}
