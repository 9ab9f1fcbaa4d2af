//! Refuses the answers of a server that is more than one release older than this program.
//!
//! Such a server ignores fields of a request and leaves out fields of a response, which would look
//! like "done" or "nothing is wrong". Only Chancery's own methods are checked, so SPIRE's commands
//! work with every server.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
use chancery_api::chancery::cluster::v1::{StatusRequest, StatusResponse};
use chancery_base::release::{Release, VERSION_METADATA};
use http::HeaderMap;
use tonic::{Code, Status};

use crate::channel::Route;
use crate::network::is_repeatable;
use crate::session::{ANSWER_BYTES_MAX, request};

/// The server is more than one release older than this program.
#[derive(Debug, Clone, thiserror::Error)]
#[error(
    "the server at {server} runs Chancery {release}, which is more than one release older than this program ({}); \
     use the command line of the server's release, or upgrade the server{}",
    Release::CURRENT,
    if *.was_write { "\nThe change may have been applied, or only a part of it; check before you repeat it." } else { "" }
)]
pub struct TooOld {
    server: String,
    release: Release,
    was_write: bool,
}

/// The check for one server. Clones share what they have learned.
#[derive(Clone, Default)]
pub(crate) struct VersionCheck {
    /// The server's status was requested, and gave no reason to refuse it.
    has_passed: Arc<AtomicBool>,
}

impl VersionCheck {
    /// Checks the server that has answered the method at `path` with these headers.
    pub(crate) async fn check(
        &self,
        route: &Route,
        path: &str,
        headers: &HeaderMap,
    ) -> Result<(), TooOld> {
        let is_error = Status::from_header_map(headers).is_some_and(|s| s.code() != Code::Ok);
        if is_error || !path.starts_with("/chancery.") {
            return Ok(());
        }
        let release = match headers.get(VERSION_METADATA) {
            Some(version) => version.to_str().ok().and_then(Release::parse),
            None => self.ask(route).await,
        };
        match release {
            Some(release) if release.is_too_old() => Err(TooOld {
                server: route.server(),
                release,
                was_write: !is_repeatable(path),
            }),
            _ => Ok(()),
        }
    }

    /// Servers up to 0.5.0 have their version only in their status, which needs a role in all departments.
    async fn ask(&self, route: &Route) -> Option<Release> {
        if self.has_passed.load(Ordering::Relaxed) {
            return None;
        }
        let mut client =
            ClusterClient::new(route.clone()).max_decoding_message_size(ANSWER_BYTES_MAX);
        let release = match client.status(request(StatusRequest {})).await {
            Ok(status) => own_release(status.get_ref()),
            Err(status) if status.code() == Code::PermissionDenied => None,
            Err(_) => return None,
        };
        let is_too_old = release.is_some_and(Release::is_too_old);
        self.has_passed.store(!is_too_old, Ordering::Relaxed);
        release
    }
}

/// Other members do not count: one that has been off since an earlier release must not block its own removal.
fn own_release(status: &StatusResponse) -> Option<Release> {
    let mut members = status.members.iter();
    Release::parse(&members.find(|member| member.id == status.node_id)?.version)
}
