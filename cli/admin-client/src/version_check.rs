//! Refuses a server that is more than one release older than this program.
//!
//! Such a server ignores fields of a request and leaves out fields of a response, which would look
//! like "done" or "nothing is wrong". So a write is checked before it is sent, and a read after its
//! answer. Only Chancery's own methods are checked, so SPIRE's commands work with every server.

use std::error::Error as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chancery_api::chancery::access::v1::GetDiscoveryRequest;
use chancery_api::chancery::access::v1::sign_ins_client::SignInsClient;
use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
use chancery_api::chancery::cluster::v1::{StatusRequest, StatusResponse};
use chancery_base::release::{Release, VERSION_METADATA};
use http::HeaderMap;
use tonic::{Code, Status};
use tower::BoxError;

use crate::channel::Route;
use crate::network::is_repeatable;
use crate::session::{ANSWER_BYTES_MAX, request};

/// The server is more than one release older than this program.
#[derive(Debug, Clone, thiserror::Error)]
#[error(
    "the server at {server} runs Chancery {release}, which is more than one release older than this program ({}); \
     use the command line of the server's release, or upgrade the server",
    Release::CURRENT
)]
pub struct TooOld {
    server: String,
    release: Release,
}

/// The check for one server. Clones share what they have learned.
#[derive(Clone, Default)]
pub(crate) struct VersionCheck {
    /// The server's last version, or its status, gave no reason to refuse it.
    has_passed: Arc<AtomicBool>,
}

impl VersionCheck {
    /// Checks the server that is about to receive the method at `path`.
    pub(crate) async fn before(&self, route: &Route, path: &str) -> Result<(), BoxError> {
        if !is_own(path) || is_repeatable(path) || self.has_passed.load(Ordering::Relaxed) {
            return Ok(());
        }
        // Every caller may use this method, and a refusal has the version too.
        let mut client = SignInsClient::new(route.clone());
        let metadata = match client.get_discovery(request(GetDiscoveryRequest {})).await {
            Ok(response) => response.metadata().clone(),
            Err(no_answer) if no_answer.source().is_some() => return Err(no_answer.into()),
            Err(refusal) => refusal.metadata().clone(),
        };
        Ok(self.check(route, &metadata.into_headers()).await?)
    }

    /// Checks the server that has answered the method at `path` with these headers.
    pub(crate) async fn after(
        &self,
        route: &Route,
        path: &str,
        headers: &HeaderMap,
    ) -> Result<(), TooOld> {
        let is_error = Status::from_header_map(headers).is_some_and(|s| s.code() != Code::Ok);
        match is_own(path) && is_repeatable(path) && !is_error {
            true => self.check(route, headers).await,
            false => Ok(()),
        }
    }

    async fn check(&self, route: &Route, headers: &HeaderMap) -> Result<(), TooOld> {
        let release = match headers.get(VERSION_METADATA) {
            Some(version) => version.to_str().ok().and_then(Release::parse),
            None if self.has_passed.load(Ordering::Relaxed) => return Ok(()),
            // Servers up to 0.5.0 have their version only in their status, which needs a role in all departments.
            None => match status(route).await {
                Ok(status) => own_release(&status),
                Err(error) if error.code() == Code::PermissionDenied => None,
                Err(_) => return Ok(()),
            },
        };
        let too_old = release.filter(|release| release.is_too_old());
        self.has_passed.store(too_old.is_none(), Ordering::Relaxed);
        match too_old {
            Some(release) => Err(TooOld {
                server: route.server(),
                release,
            }),
            None => Ok(()),
        }
    }
}

fn is_own(path: &str) -> bool {
    path.starts_with("/chancery.")
}

async fn status(route: &Route) -> Result<StatusResponse, Status> {
    let mut client = ClusterClient::new(route.clone()).max_decoding_message_size(ANSWER_BYTES_MAX);
    Ok(client.status(request(StatusRequest {})).await?.into_inner())
}

/// Other members do not count: one that has been off since an earlier release must not block its own removal.
fn own_release(status: &StatusResponse) -> Option<Release> {
    let mut members = status.members.iter();
    Release::parse(&members.find(|member| member.id == status.node_id)?.version)
}
