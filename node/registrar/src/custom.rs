//! A custom resource with its current spec and its last valid one.
//!
//! A typo must not take identities from running pods. So the last valid spec applies while the
//! current one is invalid. The resource's status has it for the next leader: the people who edit a
//! spec cannot usually write the status, so they cannot use it to get past an admission policy.

use std::sync::Arc;

use kube::api::DynamicObject;
use serde_json::Value;

use crate::objects::{Kind, Origin};

/// The field of the status that has [`Custom::applied`].
pub(crate) const LAST_VALID_SPEC: &str = "lastValidSpec";
/// The field of a `ClusterSPIFFEID`'s status that has [`Custom::earlier`].
pub(crate) const EARLIER_SPEC: &str = "earlierSpec";

/// A custom resource of the registrar's class.
#[derive(Debug, PartialEq)]
pub(crate) struct Custom<T> {
    pub(crate) origin: Arc<Origin>,
    pub(crate) generation: i64,
    pub(crate) spec: Result<T, String>,
    /// `spec` as JSON.
    source: String,
    /// While `spec` is invalid: the last valid one, with its JSON.
    last_valid: Option<(T, String)>,
    /// The spec before the applied one, until that is [accepted](Self::accept).
    earlier: Option<(T, String)>,
}

impl<T> Custom<T> {
    /// Reads `object`. `known` is the last version of the resource with this name.
    pub(crate) fn new(
        kind: Kind,
        object: &DynamicObject,
        known: Option<&Self>,
        parse: impl Fn(&Value) -> Result<T, String>,
    ) -> Self {
        let origin = Arc::new(Origin::of(kind, object));
        let generation = object.metadata.generation.unwrap_or_default();
        let source = object.data["spec"].to_string();
        let stored = |field| stored_spec(&object.data["status"], field, generation);
        let (applied, earlier) = match known.filter(|known| known.origin == origin) {
            Some(known) => (known.applied_source(), known.earlier_source()),
            None => (stored(LAST_VALID_SPEC), stored(EARLIER_SPEC)),
        };
        let read = |last: &str| {
            let spec = parse(&serde_json::from_str(last).ok()?).ok()?;
            Some((spec, last.to_owned()))
        };
        let spec = parse(&object.data["spec"]);
        let (last_valid, earlier) = match spec {
            Ok(_) => (None, earlier.or(applied).filter(|last| *last != source)),
            Err(_) => (applied, earlier),
        };
        Self {
            origin,
            generation,
            spec,
            last_valid: last_valid.and_then(read),
            earlier: earlier.and_then(read),
            source,
        }
    }

    /// The current spec if it is valid, otherwise the last valid one.
    pub(crate) fn applied(&self) -> Option<&T> {
        let last_valid = self.last_valid.as_ref().map(|(spec, _)| spec);
        self.spec.as_ref().ok().or(last_valid)
    }

    /// The spec for the pods for which the applied one fails.
    pub(crate) fn earlier(&self) -> Option<&T> {
        self.earlier.as_ref().map(|(spec, _)| spec)
    }

    /// Forgets the spec before the applied one.
    pub(crate) fn accept(&mut self) {
        self.earlier = None;
    }

    /// [`Self::earlier`] as JSON.
    pub(crate) fn earlier_source(&self) -> Option<&str> {
        source_of(&self.earlier)
    }

    /// [`Self::applied`] as JSON.
    pub(crate) fn applied_source(&self) -> Option<&str> {
        let current = self.spec.is_ok().then_some(self.source.as_str());
        current.or(source_of(&self.last_valid))
    }

    /// Why the current spec is invalid, and what applies instead.
    pub(crate) fn error(&self) -> Option<String> {
        let error = self.spec.as_ref().err()?;
        Some(match self.last_valid {
            Some(_) => with_earlier_spec(error),
            None => error.clone(),
        })
    }
}

/// An error that has no effect, because the last valid spec applies.
pub(crate) fn with_earlier_spec(error: &str) -> String {
    format!("{error}; the last valid spec still applies")
}

fn source_of<T>(spec: &Option<(T, String)>) -> Option<&str> {
    spec.as_ref().map(|(_, source)| source.as_str())
}

/// A spec in a status. If the status has missed more than the last edit, a later spec
/// may have been valid, and may have taken rights away.
fn stored_spec<'a>(status: &'a Value, field: &str, generation: i64) -> Option<&'a str> {
    let missed = generation.checked_sub(status["observedGeneration"].as_i64()?)?;
    status[field].as_str().filter(|_| matches!(missed, 0 | 1))
}
