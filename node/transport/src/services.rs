//! Routes requests to gRPC services.
//!
//! tonic's router is the one of a web framework: it parses parameters in paths and boxes bodies
//! again. gRPC needs neither.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use chancery_base::release::VERSION_METADATA;
use http::{HeaderValue, Request, Response};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::BoxFuture;
use tonic::server::NamedService;
use tower::Service;

/// Routes each request to the service in its path. Cheap to clone.
#[derive(Clone, Default)]
pub struct Services(Arc<BTreeMap<&'static str, Arc<dyn Serve>>>);

impl Services {
    /// Adds a server that tonic generated. Those are always ready.
    #[must_use]
    pub fn with<S>(mut self, service: S) -> Self
    where
        S: Service<
                Request<Body>,
                Response = Response<Body>,
                Error = Infallible,
                Future = ResponseFuture,
            > + NamedService
            + Clone
            + Send
            + Sync
            + 'static,
    {
        Arc::make_mut(&mut self.0).insert(S::NAME, Arc::new(service));
        self
    }
}

type ResponseFuture = BoxFuture<Response<Body>, Infallible>;

trait Serve: Send + Sync {
    fn serve(&self, request: Request<Body>) -> ResponseFuture;
}

impl<S> Serve for S
where
    S: Service<Request<Body>, Future = ResponseFuture> + Clone + Send + Sync,
{
    fn serve(&self, request: Request<Body>) -> ResponseFuture {
        self.clone().call(request)
    }
}

impl Service<Request<Body>> for Services {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> ResponseFuture {
        let path = request.uri().path().strip_prefix('/');
        let name = path
            .and_then(|path| path.split_once('/'))
            .map(|(name, _)| name);
        match name.and_then(|name| self.0.get(name)) {
            Some(service) if name.is_some_and(|name| name.starts_with("chancery.")) => {
                with_version(service.serve(request))
            }
            Some(service) => service.serve(request),
            None => Box::pin(async { Ok(Status::unimplemented("unknown service").into_http()) }),
        }
    }
}

/// Lets a client of a later release detect that this server is too old for it.
fn with_version(response: ResponseFuture) -> ResponseFuture {
    Box::pin(async {
        let mut response = response.await?;
        let version = HeaderValue::from_static(env!("CARGO_PKG_VERSION"));
        response.headers_mut().insert(VERSION_METADATA, version);
        Ok(response)
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Responds with its own number.
    #[derive(Clone)]
    struct Numbered<const N: usize>;

    impl NamedService for Numbered<1> {
        const NAME: &'static str = "a.One";
    }
    impl NamedService for Numbered<2> {
        const NAME: &'static str = "a.OneMore";
    }
    impl NamedService for Numbered<3> {
        const NAME: &'static str = "chancery.Three";
    }

    impl<const N: usize> Service<Request<Body>> for Numbered<N> {
        type Response = Response<Body>;
        type Error = Infallible;
        type Future = ResponseFuture;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: Request<Body>) -> ResponseFuture {
            let response = Response::builder().header("number", N);
            Box::pin(async { Ok(response.body(Body::empty()).unwrap()) })
        }
    }

    #[tokio::test]
    async fn call_adds_the_version_only_for_own_services() {
        let mut services = Services::default().with(Numbered::<1>).with(Numbered::<3>);
        for (path, expected) in [
            ("/chancery.Three/Method", Some(env!("CARGO_PKG_VERSION"))),
            ("/a.One/Method", None),
        ] {
            let request = Request::builder().uri(path).body(Body::empty()).unwrap();
            let response = services.call(request).await.unwrap();
            let version = response.headers().get(VERSION_METADATA);
            assert_eq!(version.map(|value| value.to_str().unwrap()), expected);
        }
    }

    #[tokio::test]
    async fn call_routes_by_service_name() {
        let mut services = Services::default().with(Numbered::<1>).with(Numbered::<2>);
        let mut response_of = async |path: &str| {
            let request = Request::builder().uri(path).body(Body::empty()).unwrap();
            let response = services.call(request).await.unwrap();
            let header =
                |name: &str| Some(response.headers().get(name)?.to_str().unwrap().to_owned());
            header("number").or_else(|| header("grpc-status"))
        };
        for (path, expected) in [
            ("/a.One/Method", "1"),
            ("/a.OneMore/Method", "2"),
            ("/a.OneMore/", "2"),
            ("/a.One", "12"),
            ("/a.On/Method", "12"),
            ("//Method", "12"),
            ("/", "12"),
        ] {
            assert_eq!(response_of(path).await.as_deref(), Some(expected), "{path}");
        }
    }
}
