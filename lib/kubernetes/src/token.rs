//! Has the API server verify the token of a service account (TokenReview).

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::{ApiServer, Error};

const TOKEN_REVIEWS: &str = "/apis/authentication.k8s.io/v1/tokenreviews";

/// Why a token is not accepted. The messages are SPIRE's.
#[derive(Debug, thiserror::Error)]
pub enum ReviewError {
    /// The API server gave no verdict.
    #[error(transparent)]
    Call(Error),
    /// It has expired, has another audience, or its pod is deleted.
    #[error("token review API response contains an error: {0}")]
    Invalid(String),
    /// No authenticator knows it.
    #[error("token not authenticated according to TokenReview API")]
    NotAuthenticated,
    /// Its authenticator does not know audiences.
    #[error("token review API did not validate audience: wanted one of {wanted:?} but got {got:?}")]
    Audience {
        /// The audiences in the request.
        wanted: Vec<String>,
        /// Those in the response.
        got: Vec<String>,
    },
}

/// The holder of a valid token.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct User {
    /// Its name at the API server.
    pub username: String,
    extra: BTreeMap<String, Vec<String>>,
}

#[derive(Deserialize)]
struct TokenReview {
    status: ReviewStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ReviewStatus {
    authenticated: bool,
    error: String,
    audiences: Vec<String>,
    user: User,
}

impl ApiServer {
    /// Verifies a token, which needs one of `audiences`; if that is empty, the API server's own.
    ///
    /// # Errors
    /// [`ReviewError`].
    pub async fn review(&self, token: &str, audiences: &[String]) -> Result<User, ReviewError> {
        let request = serde_json::json!({
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenReview",
            "spec": {"token": token, "audiences": audiences},
        });
        let review = self.post(TOKEN_REVIEWS, &request).await;
        let TokenReview { status } = review.map_err(ReviewError::Call)?;
        if !status.error.is_empty() {
            return Err(ReviewError::Invalid(status.error));
        }
        if !status.authenticated {
            return Err(ReviewError::NotAuthenticated);
        }
        if !audiences.is_empty() && !audiences.iter().any(|a| status.audiences.contains(a)) {
            return Err(ReviewError::Audience {
                wanted: audiences.to_vec(),
                got: status.audiences,
            });
        }
        Ok(status.user)
    }
}

impl User {
    /// The namespace and the name of its service account, if it is one.
    pub fn service_account(&self) -> Option<(&str, &str)> {
        let account = self.username.strip_prefix("system:serviceaccount:")?;
        account.split_once(':')
    }

    /// The name of the pod that the token is bound to.
    pub fn pod_name(&self) -> Option<&str> {
        self.single("authentication.kubernetes.io/pod-name")
    }

    /// The UID of that pod.
    pub fn pod_uid(&self) -> Option<&str> {
        self.single("authentication.kubernetes.io/pod-uid")
    }

    fn single(&self, key: &str) -> Option<&str> {
        match self.extra.get(key)?.as_slice() {
            [value] if !value.is_empty() => Some(value),
            _ => None,
        }
    }
}
