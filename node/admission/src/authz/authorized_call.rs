//! Permit and deadline, in the extensions of an authorized request.

use std::sync::Arc;

use http::Extensions;
use tonic::Status;

use super::deadline::CallDeadline;
use super::permit::Permit;

/// Behind an `Arc`, because extensions must be cloneable and a permit is not.
#[derive(Clone, Debug)]
pub(super) struct AuthorizedCall(Arc<(Permit, CallDeadline)>);

impl AuthorizedCall {
    pub(super) fn new(permit: Permit, deadline: CallDeadline) -> Self {
        Self(Arc::new((permit, deadline)))
    }

    fn of(extensions: &Extensions) -> Result<&(Permit, CallDeadline), Status> {
        let authorized = extensions.get::<Self>().ok_or_else(|| {
            tracing::error!("A request reached a service without authorization; this is a bug");
            Status::internal("request was not authorized")
        })?;
        Ok(&authorized.0)
    }
}

impl Permit {
    /// The permit of a request that passed [`super::GateService`].
    ///
    /// # Errors
    /// `Internal` if the layer is missing, which is a bug in the server.
    pub fn of(extensions: &Extensions) -> Result<&Self, Status> {
        Ok(&AuthorizedCall::of(extensions)?.0)
    }

    /// Authorizes a request with a deadline of one minute, for tests of services.
    #[cfg(feature = "testing")]
    pub(crate) fn pass(self, extensions: &mut Extensions) {
        let deadline = CallDeadline::in_time(std::time::Duration::from_secs(60));
        extensions.insert(AuthorizedCall::new(self, deadline));
    }
}

impl CallDeadline {
    /// The deadline of a request that passed [`super::GateService`].
    ///
    /// # Errors
    /// As [`Permit::of`].
    pub fn of(extensions: &Extensions) -> Result<Self, Status> {
        Ok(AuthorizedCall::of(extensions)?.1)
    }
}
