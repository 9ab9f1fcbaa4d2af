//! A custom resource with its current spec and its last valid one.
//!
//! A typo must not take identities from running pods. So the last valid spec applies while the
//! current one is invalid. The resource's status has it for the next leader: the people who edit a
//! spec cannot usually write the status, so they cannot use it to get past an admission policy.
//!
//! An upgrade must not take identities away either. So a spec that an older release has applied is *exempt* from
//! the checks that the older release lacked. Every other spec is stored with the field [`CHECKED`]. That is no field of
//! the status itself, because Helm does not upgrade CustomResourceDefinitions, and the API server would drop it.

use std::sync::Arc;

use kube::api::DynamicObject;
use serde_json::Value;

use crate::objects::{Kind, Origin};

/// The field of the status that has [`Custom::applied`].
pub(crate) const LAST_VALID_SPEC: &str = "lastValidSpec";
/// The field of a `ClusterSPIFFEID`'s status that has [`Custom::earlier`].
pub(crate) const EARLIER_SPEC: &str = "earlierSpec";
/// In a stored spec: it is not exempt.
const CHECKED: &str = "limitsChecked";
/// The fields that an invalid edit turns off, because it may have been meant to.
const RIGHTS: [&str; 2] = ["admin", "downstream"];

/// A custom resource of the registrar's class.
#[derive(Debug, PartialEq)]
pub(crate) struct Custom<T> {
    pub(crate) origin: Arc<Origin>,
    pub(crate) generation: i64,
    current: Result<Version<T>, String>,
    /// While the current spec is invalid: the last valid one, without its [`RIGHTS`].
    last_valid: Option<Version<T>>,
    /// The spec before the applied one, until that is [accepted](Self::accept).
    earlier: Option<Version<T>>,
}

/// One valid spec of a resource.
#[derive(Debug, PartialEq)]
struct Version<T> {
    spec: T,
    /// As the status stores it.
    source: String,
    is_exempt: bool,
}

impl<T> Custom<T> {
    /// Reads `object`. `known` is the last version of the resource with this name. With `error`, the current spec
    /// counts as invalid.
    pub(crate) fn new(
        kind: Kind,
        object: &DynamicObject,
        known: Option<&Self>,
        error: Option<&str>,
        parse: impl Fn(&Value) -> Result<T, String>,
    ) -> Self {
        let origin = Arc::new(Origin::of(kind, object));
        let generation = object.metadata.generation.unwrap_or_default();
        let stored = |field| stored_spec(&object.data["status"], field, generation);
        let (applied, earlier) = match known.filter(|known| known.origin == origin) {
            Some(known) => (known.applied_source(), known.earlier_source()),
            None => (stored(LAST_VALID_SPEC), stored(EARLIER_SPEC)),
        };
        let read = |source: &str, dropped: &[&str]| {
            let mut spec: Value = serde_json::from_str(source).map_err(|e| e.to_string())?;
            let fields = spec.as_object_mut().ok_or("spec: is missing")?;
            let is_exempt = fields.remove(CHECKED).is_none();
            fields.retain(|name, _| !dropped.contains(&name.as_str()));
            Ok::<_, String>(Version {
                spec: parse(&spec)?,
                source: source.to_owned(),
                is_exempt,
            })
        };
        let source = source_of(&object.data["spec"], [applied, earlier]);
        let current = error.map_or_else(|| read(&source, &[]), |error| Err(error.to_owned()));
        let (last_valid, earlier) = match current {
            Ok(_) => (None, earlier.or(applied).filter(|last| *last != source)),
            Err(_) => (applied, earlier),
        };
        Self {
            origin,
            generation,
            current,
            last_valid: last_valid.and_then(|source| read(source, &RIGHTS).ok()),
            earlier: earlier.and_then(|source| read(source, &[]).ok()),
        }
    }

    /// Whether the current spec is valid.
    pub(crate) fn is_valid(&self) -> bool {
        self.current.is_ok()
    }

    /// The current spec if it is valid, otherwise the last valid one.
    pub(crate) fn applied(&self) -> Option<&T> {
        self.applied_version().map(|version| &version.spec)
    }

    /// The spec for the pods for which the applied one fails.
    pub(crate) fn earlier(&self) -> Option<&T> {
        self.earlier.as_ref().map(|version| &version.spec)
    }

    /// Whether [`Self::applied`] is exempt.
    pub(crate) fn is_exempt(&self) -> bool {
        self.applied_version().is_some_and(|v| v.is_exempt)
    }

    /// Whether [`Self::earlier`] is exempt.
    pub(crate) fn is_earlier_exempt(&self) -> bool {
        self.earlier.as_ref().is_some_and(|v| v.is_exempt)
    }

    /// Forgets the spec before the applied one.
    pub(crate) fn accept(&mut self) {
        self.earlier = None;
    }

    /// [`Self::earlier`] as JSON.
    pub(crate) fn earlier_source(&self) -> Option<&str> {
        self.earlier.as_ref().map(|version| version.source.as_str())
    }

    /// [`Self::applied`] as JSON.
    pub(crate) fn applied_source(&self) -> Option<&str> {
        self.applied_version()
            .map(|version| version.source.as_str())
    }

    /// Why the current spec is invalid, and what applies instead.
    pub(crate) fn error(&self) -> Option<String> {
        let error = self.current.as_ref().err()?;
        Some(match self.last_valid {
            Some(_) => with_earlier_spec(error),
            None => error.clone(),
        })
    }

    fn applied_version(&self) -> Option<&Version<T>> {
        self.current.as_ref().ok().or(self.last_valid.as_ref())
    }
}

/// An error that has no effect, because the last valid spec applies.
pub(crate) fn with_earlier_spec(error: &str) -> String {
    format!("{error}; the last valid spec still applies")
}

/// How the status stores a spec. It stays exempt only if it is the same as an exempt one of `stored`.
fn source_of(spec: &Value, stored: [Option<&str>; 2]) -> String {
    let unchecked = spec.to_string();
    if stored.contains(&Some(unchecked.as_str())) {
        return unchecked;
    }
    let mut spec = spec.clone();
    if let Some(fields) = spec.as_object_mut() {
        fields.insert(CHECKED.to_owned(), true.into());
    }
    spec.to_string()
}

/// A spec in a status. If the status has missed more than the last edit, a later spec
/// may have been valid, and may have taken rights away.
fn stored_spec<'a>(status: &'a Value, field: &str, generation: i64) -> Option<&'a str> {
    let missed = generation.checked_sub(status["observedGeneration"].as_i64()?)?;
    status[field].as_str().filter(|_| matches!(missed, 0 | 1))
}
