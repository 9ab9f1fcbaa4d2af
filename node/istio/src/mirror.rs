//! Keeps a copy of some objects of Kubernetes in memory.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use chancery_base::backoff::Backoff;
use chancery_base::lock;
use chancery_conditions::catalogue::server::ISTIO_NOT_PUBLISHED;
use chancery_kubernetes::Error;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use kube::api::DynamicObject;
use kube::runtime::watcher::Event;
use tokio::time::sleep;

const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(8);

/// What is kept of each object, by a name.
pub(crate) struct Mirror<T> {
    objects: Mutex<Option<BTreeMap<String, T>>>,
    convert: fn(&DynamicObject) -> Option<(String, T)>,
}

impl<T> Mirror<T> {
    /// `convert` returns `None` for objects that do not matter.
    pub(crate) fn new(convert: fn(&DynamicObject) -> Option<(String, T)>) -> Self {
        Self {
            objects: Mutex::new(None),
            convert,
        }
    }

    /// `None` until the first list is complete.
    pub(crate) fn objects(&self) -> MutexGuard<'_, Option<BTreeMap<String, T>>> {
        lock(&self.objects)
    }

    /// Follows a watch of `what`.
    pub(crate) async fn follow(
        &self,
        what: String,
        mut events: BoxStream<'static, Result<Event<DynamicObject>, Error>>,
    ) {
        let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
        let mut listed = BTreeMap::new();
        while let Some(event) = events.next().await {
            match event {
                Ok(Event::Init) => listed.clear(),
                Ok(Event::InitApply(object)) => listed.extend((self.convert)(&object)),
                Ok(Event::InitDone) => {
                    *self.objects() = Some(std::mem::take(&mut listed));
                    backoff.reset();
                    ISTIO_NOT_PUBLISHED.clear(&what);
                }
                Ok(Event::Apply(object)) => self.change(&object, true),
                Ok(Event::Delete(object)) => self.change(&object, false),
                // The API server has compacted its history; the watch lists again.
                Err(Error::Status { code: 410, .. }) => sleep(RETRY_PAUSE).await,
                Err(error) => {
                    // A watch that resumes sends no event until an object changes.
                    let cause = format!("the leader cannot watch the {what}: {error}");
                    ISTIO_NOT_PUBLISHED.note_for(3 * RETRY_PAUSE_MAX, &what, cause);
                    sleep(backoff.next(1.0)).await;
                }
            }
        }
    }

    fn change(&self, object: &DynamicObject, exists: bool) {
        if let Some((name, value)) = (self.convert)(object)
            && let Some(objects) = self.objects().as_mut()
        {
            match exists {
                true => objects.insert(name, value),
                false => objects.remove(&name),
            };
        }
    }
}
