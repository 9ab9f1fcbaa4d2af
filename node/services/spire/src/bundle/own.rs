//! The cluster's trust bundle as streams send it. All streams share its message, its digest and its
//! last change, so a new key is compared once and not once for each agent.

use std::sync::{Arc, Mutex, PoisonError};

use chancery_api::chancery::watch::v1::BundleChange;
use chancery_client::bundle_change::BundleVersion;
use chancery_identity::bundle::Bundle;
use chancery_issuance::authority::Issuer;

use super::convert;

/// One version of the cluster's bundle.
pub struct OwnBundle {
    /// The bundle.
    pub bundle: Arc<Bundle>,
    /// What streams know it by.
    pub version: BundleVersion,
    /// The last change that led to this version, with the digest of the version before it.
    last_change: Mutex<Option<(Vec<u8>, BundleChange)>>,
}

impl OwnBundle {
    /// `None` if the bundle has no root yet.
    pub fn new(bundle: Arc<Bundle>) -> Option<Self> {
        Some(Self {
            version: BundleVersion::new(convert::own_message(&bundle, None)?),
            bundle,
            last_change: Mutex::default(),
        })
    }

    /// Whether both have the same content.
    pub fn is_same(&self, other: &Self) -> bool {
        self.version.digest() == other.version.digest()
    }

    /// What a client that has `before` needs to get this version.
    pub fn change_since(&self, before: &Self) -> BundleChange {
        let before = &before.version;
        let mut last = self
            .last_change
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        last.take_if(|(digest, _)| digest != before.digest());
        let compare = || (before.digest().to_vec(), self.version.change_since(before));
        last.get_or_insert_with(compare).1.clone()
    }
}

/// Keeps the current version. Cheap to clone.
#[derive(Clone)]
pub struct OwnBundleCache {
    issuer: Issuer,
    last: Arc<Mutex<Option<Arc<OwnBundle>>>>,
}

impl OwnBundleCache {
    /// Follows the bundle of `issuer`.
    pub fn new(issuer: Issuer) -> Self {
        Self {
            issuer,
            last: Arc::default(),
        }
    }

    /// The bundle in this node's state; `None` before it has a root.
    pub fn current(&self) -> Option<Arc<OwnBundle>> {
        let bundle = self.issuer.bundle();
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        last.take_if(|last| !Arc::ptr_eq(&last.bundle, &bundle));
        if last.is_none() {
            *last = OwnBundle::new(bundle).map(Arc::new);
        }
        last.clone()
    }
}
