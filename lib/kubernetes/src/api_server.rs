//! Client of the API server.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chancery_base::environment::Stopwatch;
use chancery_base::secret_file::SecretFile;
use chancery_client::proxy::Proxy;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use http::header::CONTENT_TYPE;
use http::{Method, Request, Response, StatusCode, Uri};
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind};
use kube::client::Body;
use kube::config::Kubeconfig;
use kube::runtime::watcher;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use tokio::sync::Mutex;

use crate::{Error, response};

/// Credentials are read again after this time, and after a request that failed.
const RELOAD_AFTER: Duration = Duration::from_secs(60);
const CONNECT_LIMIT: Duration = Duration::from_secs(5);
/// The API server ends a watch after this many seconds, and the watch continues with a new request.
const WATCH_SECONDS: u32 = 60;
/// A connection that is silent for longer than a watch lasts is broken.
const READ_LIMIT: Duration = Duration::from_secs(75);
const KUBECONFIG_BYTES_MAX: usize = 1 << 20;
const JSON: &str = "application/json";
const MERGE_PATCH: &str = "application/merge-patch+json";
/// JSON is YAML too.
const APPLY_PATCH: &str = "application/apply-patch+yaml";

/// The API server of one cluster. Cheap to clone; connects at the first request.
#[derive(Clone)]
pub struct ApiServer {
    kubeconfig: Option<PathBuf>,
    client: Arc<Mutex<Option<(Stopwatch, kube::Client)>>>,
}

/// A type of objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resource {
    /// API group; empty for the core group.
    pub group: &'static str,
    /// Version of the group.
    pub version: &'static str,
    /// Name in URLs and in RBAC rules.
    pub plural: &'static str,
}

impl Resource {
    /// Pods.
    pub const PODS: Self = Self::v1("", "pods");
    /// Nodes.
    pub const NODES: Self = Self::v1("", "nodes");
    /// Namespaces.
    pub const NAMESPACES: Self = Self::v1("", "namespaces");

    /// A resource of version `v1`.
    pub const fn v1(group: &'static str, plural: &'static str) -> Self {
        Self {
            group,
            version: "v1",
            plural,
        }
    }

    /// Path of all objects, or of those in a namespace.
    ///
    /// # Errors
    /// The name is invalid.
    pub fn collection(self, namespace: Option<&str>) -> Result<String, Error> {
        let Self {
            group,
            version,
            plural,
        } = self;
        let root = match group {
            "" => format!("/api/{version}"),
            group => format!("/apis/{group}/{version}"),
        };
        Ok(match namespace {
            Some(name) => format!("{root}/namespaces/{}/{plural}", checked(name)?),
            None => format!("{root}/{plural}"),
        })
    }

    /// Path of one object.
    ///
    /// # Errors
    /// A name is invalid.
    pub fn object(self, namespace: Option<&str>, name: &str) -> Result<String, Error> {
        Ok(format!(
            "{}/{}",
            self.collection(namespace)?,
            checked(name)?
        ))
    }
}

/// Whether an object can have this name (RFC 1123). Such a name needs no escaping in a URL.
pub fn is_name(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_allowed = |c: char| is_plain(c) || c == '-' || c == '.';
    name.len() <= 253 && name.starts_with(is_plain) && name.chars().all(is_allowed)
}

pub(crate) fn checked(name: &str) -> Result<&str, Error> {
    is_name(name)
        .then_some(name)
        .ok_or_else(|| Error::Name(name.chars().take(253).collect()))
}

impl ApiServer {
    /// Uses the current context of `kubeconfig`, or without one the service account of this pod.
    pub fn new(kubeconfig: Option<PathBuf>) -> Self {
        Self {
            kubeconfig,
            client: Arc::default(),
        }
    }

    /// Checks that the credentials can be read. Does not connect.
    ///
    /// # Errors
    /// [`Error::Credentials`].
    pub fn check(kubeconfig: Option<&Path>) -> Result<(), Error> {
        read_config(kubeconfig).map(drop)
    }

    /// Reads an object or a list.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        response::json(self.call(Method::GET, path, JSON, None)).await
    }

    /// Creates an object.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn post<T: DeserializeOwned>(&self, path: &str, object: &Value) -> Result<T, Error> {
        response::json(self.call(Method::POST, path, JSON, Some(object))).await
    }

    /// Replaces an object. Fails if its `resourceVersion` is not the current one.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn put(&self, path: &str, object: &Value) -> Result<(), Error> {
        let replaced = self.call(Method::PUT, path, JSON, Some(object));
        response::json::<IgnoredAny>(replaced).await.map(drop)
    }

    /// Deletes the object with this UID.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn delete(&self, path: &str, uid: &str) -> Result<(), Error> {
        let options = serde_json::json!({ "preconditions": { "uid": uid } });
        let deleted = self.call(Method::DELETE, path, JSON, Some(&options));
        response::json::<IgnoredAny>(deleted).await.map(drop)
    }

    /// Changes an object by a JSON merge patch (RFC 7386).
    ///
    /// # Errors
    /// [`Error`].
    pub async fn patch(&self, path: &str, patch: &Value) -> Result<(), Error> {
        self.patched::<IgnoredAny>(path, patch).await.map(drop)
    }

    /// The same, and returns the object as it is stored.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn patched<T: DeserializeOwned>(
        &self,
        path: &str,
        patch: &Value,
    ) -> Result<T, Error> {
        let path = format!("{path}?fieldManager=chancery");
        response::json(self.call(Method::PATCH, &path, MERGE_PATCH, Some(patch))).await
    }

    /// Sets the given fields of an object, and creates it if it is missing (server-side apply). Unlike with
    /// [`Self::post`], a role can limit that to one name.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn apply(&self, path: &str, object: &Value) -> Result<(), Error> {
        let path = format!("{path}?fieldManager=chancery&force=true");
        let applied = self.call(Method::PATCH, &path, APPLY_PATCH, Some(object));
        response::json::<IgnoredAny>(applied).await.map(drop)
    }

    /// Lists all objects in pages, then returns their changes. After an error the stream continues
    /// where it was, or lists again; the caller pauses before it polls again.
    pub fn watch(
        &self,
        resource: Resource,
    ) -> BoxStream<'static, Result<watcher::Event<DynamicObject>, Error>> {
        self.watch_selected(resource, None, None)
    }

    /// The same for the objects that match a label selector and a field selector.
    pub fn watch_selected(
        &self,
        resource: Resource,
        labels: Option<String>,
        fields: Option<String>,
    ) -> BoxStream<'static, Result<watcher::Event<DynamicObject>, Error>> {
        let this = self.clone();
        let service = tower::service_fn(move |request| {
            let this = this.clone();
            async move { this.send(request).await }
        });
        let kind = GroupVersionKind::gvk(resource.group, resource.version, "");
        let resource = ApiResource::from_gvk_with_plural(&kind, resource.plural);
        let api = Api::all_with(kube::Client::new(service, ""), &resource);
        let config = watcher::Config {
            label_selector: labels,
            field_selector: fields,
            ..watcher::Config::default().timeout(WATCH_SECONDS)
        };
        let events = watcher(api, config).map_err(|error| match error {
            watcher::Error::InitialListFailed(error)
            | watcher::Error::WatchStartFailed(error)
            | watcher::Error::WatchFailed(error) => error.into(),
            watcher::Error::WatchError(status) => kube::Error::Api(status).into(),
            watcher::Error::NoResourceVersion => Error::Response(error.to_string()),
        });
        events.boxed()
    }

    fn call(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: Option<&Value>,
    ) -> BoxFuture<'_, Result<Bytes, Error>> {
        let body = body.map(Value::to_string).unwrap_or_default().into_bytes();
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(CONTENT_TYPE, content_type);
        let request = request
            .body(body.into())
            .map_err(|_| Error::Name(path.to_owned()));
        Box::pin(async { response::body(self.send(request?).await?).await })
    }

    async fn send(&self, request: Request<Body>) -> Result<Response<Body>, Error> {
        let response = self.client().await?.send(request).await;
        if !response
            .as_ref()
            .is_ok_and(|r| r.status() != StatusCode::UNAUTHORIZED)
        {
            *self.client.lock().await = None;
        }
        response.map_err(|error| {
            Error::Connection(format!(
                "cannot reach the Kubernetes API server: {}",
                Error::from(error)
            ))
        })
    }

    async fn client(&self) -> Result<kube::Client, Error> {
        let mut cached = self.client.lock().await;
        if let Some((age, client)) = &*cached
            && age.elapsed() < RELOAD_AFTER
        {
            return Ok(client.clone());
        }
        let path = self.kubeconfig.clone();
        // It reads files, and may run a credential plugin.
        let client = tokio::task::spawn_blocking(move || {
            let client = kube::Client::try_from(read_config(path.as_deref())?);
            client.map_err(|error| Error::Credentials(format!("Kubernetes credentials: {error}")))
        });
        let client = client
            .await
            .map_err(|e| Error::Credentials(e.to_string()))??;
        *cached = Some((Stopwatch::start(), client.clone()));
        Ok(client)
    }
}

fn read_config(kubeconfig: Option<&Path>) -> Result<kube::Config, Error> {
    let config = match kubeconfig {
        Some(path) => read_kubeconfig(path),
        None => kube::Config::incluster().map_err(|error| {
            format!(
                "no service account of a pod ({error}); outside Kubernetes, set kube_config_file"
            )
        }),
    };
    let mut config = config.map_err(Error::Credentials)?;
    config.connect_timeout = Some(CONNECT_LIMIT);
    config.read_timeout = Some(READ_LIMIT);
    // Callers retry, and report the error meanwhile.
    config.default_retry = false;
    Ok(config)
}

fn read_kubeconfig(path: &Path) -> Result<kube::Config, String> {
    let file = SecretFile::document(path, KUBECONFIG_BYTES_MAX).for_root();
    file.read().map_err(|error| error.to_string())?;
    // The parser's message quotes lines of the file, which may contain a key.
    let kubeconfig = Kubeconfig::read_from(path).map_err(|_| {
        format!(
            "{}: not a kubeconfig file; check it with `kubectl config view`",
            path.display()
        )
    })?;
    let clusters = kubeconfig.clusters.iter().flat_map(|named| &named.cluster);
    let proxies = clusters.filter_map(|cluster| cluster.proxy_url.as_ref()?.parse().ok());
    let proxies: Vec<Uri> = proxies.collect();
    let mut config = kube::Config::try_from(kubeconfig)
        .map_err(|error| format!("{}: {error}", path.display()))?;
    // Without `proxy-url` in the file, kube takes HTTPS_PROXY, but ignores NO_PROXY.
    config
        .proxy_url
        .take_if(|proxy| !proxies.contains(proxy) && is_direct(&config.cluster_url));
    Ok(config)
}

/// Whether `url` is exempt from the proxy of the environment.
fn is_direct(url: &Uri) -> bool {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    Proxy::of_process().is_ok_and(|proxy| !proxy.is_for(host, url.port_u16().unwrap_or(443)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_with_url_syntax_in_a_name_fails() {
        let path = Resource::PODS.object(Some("a"), "web-0.x");
        assert_eq!(path.unwrap(), "/api/v1/namespaces/a/pods/web-0.x");
        for name in ["", "..", "a/../../secrets", "a?watch=1", "a%2f", "a b"] {
            assert!(Resource::PODS.object(Some("a"), name).is_err(), "{name}");
            assert!(Resource::PODS.object(Some(name), "a").is_err(), "{name}");
        }
    }

    #[test]
    fn read_config_accepts_windows_files_and_never_quotes_them() {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let read = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            read_config(Some(&path)).map(|config| config.cluster_url.to_string())
        };
        let text = "\u{feff}current-context: c\r\nclusters: [{name: t, cluster: {server: 'https://a.test'}}]\r\n\
                    contexts: [{name: c, context: {cluster: t, user: u}}]\r\nusers: [{name: u, user: {token: s3cret}}]\r\n";
        let utf_16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf_16] {
            assert_eq!(read(bytes).unwrap(), "https://a.test/");
        }
        let error = read(text.replace("s3cret}", "s3cret").as_bytes())
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("not a kubeconfig") && !error.contains("s3cret"),
            "{error}"
        );
    }
}
