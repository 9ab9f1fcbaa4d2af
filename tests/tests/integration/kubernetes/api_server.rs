//! An API server that replays responses recorded from a real one, and lists and watches the objects
//! that a test puts into it. `tests/parts/kubernetes` runs the real one.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::sync::Arc;

use anyhow::Context as _;
use chancery_tests::cluster::root;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

pub(super) struct ApiServer {
    /// `tests/vectors/kubernetes/api-server.json`. A token is the name of one of its `reviews`.
    pub(super) recorded: Arc<Value>,
    pub(super) state: watch::Sender<State>,
    pub(super) kubeconfig: tempfile::NamedTempFile,
    port: u16,
}

#[derive(Default)]
pub(super) struct State {
    /// The resource whose requests fail.
    pub(super) failing: &'static str,
    /// Requests get no response while this is set.
    pub(super) is_silent: bool,
    /// The last patch of each path.
    pub(super) patches: BTreeMap<String, Value>,
    /// The Events that were created.
    pub(super) reported: Vec<Value>,
    /// Whether the status of custom resources lacks fields, as with older definitions.
    pub(super) has_old_definitions: bool,
    pub(super) pod_lists: usize,
    /// The results of TokenReviews by token, besides the recorded ones.
    pub(super) reviews: BTreeMap<String, Value>,
    pub(super) review_count: usize,
    token: &'static str,
    /// Resource, type of the event, object. The resource version is the position, from 1.
    events: Vec<(&'static str, &'static str, Value)>,
}

impl ApiServer {
    /// With the recorded pod, node and namespace.
    pub(super) async fn start() -> anyhow::Result<Self> {
        let file = std::fs::read(root().join("tests/vectors/kubernetes/api-server.json"))?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let server = Self {
            recorded: Arc::new(serde_json::from_slice(&file)?),
            state: watch::Sender::default(),
            kubeconfig: tempfile::NamedTempFile::new()?,
            port: listener.local_addr()?.port(),
        };
        server.rotate_token("first")?;
        for (resource, name) in [
            ("pods", "pod"),
            ("nodes", "node"),
            ("namespaces", "namespace"),
        ] {
            server.send(resource, "ADDED", server.recorded[name].clone());
        }
        let (state, recorded) = (server.state.clone(), server.recorded.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(
                    BufReader::new(stream),
                    state.clone(),
                    recorded.clone(),
                ));
            }
        });
        Ok(server)
    }

    /// The line for a table of the server's configuration.
    pub(super) fn config_line(&self) -> String {
        format!("kube_config_file = '{}'", self.kubeconfig.path().display())
    }

    /// Writes a new token into the kubeconfig file, and accepts only that one.
    pub(super) fn rotate_token(&self, token: &'static str) -> anyhow::Result<()> {
        let config = json!({
            "current-context": "c",
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
            "clusters": [{"name": "c", "cluster": {"server": format!("http://127.0.0.1:{}", self.port)}}],
            "users": [{"name": "u", "user": {"token": token}}],
        });
        self.state.send_modify(|state| state.token = token);
        Ok(write!(
            std::fs::File::create(self.kubeconfig.path())?,
            "{config}"
        )?)
    }

    pub(super) fn send(&self, resource: &'static str, event: &'static str, object: Value) {
        self.state
            .send_modify(|state| state.push(resource, event, object));
    }
}

impl State {
    fn push(&mut self, resource: &'static str, event: &'static str, mut object: Value) {
        object["metadata"]["resourceVersion"] = (self.events.len() + 1).to_string().into();
        self.events.push((resource, event, object));
    }

    /// By name. Only ConfigMaps can have the same name in several namespaces, so their key is the namespace.
    pub(super) fn objects(&self, resource: &str) -> BTreeMap<Option<&str>, &Value> {
        let field = match resource {
            "configmaps" => "namespace",
            _ => "name",
        };
        let mut objects = BTreeMap::new();
        for (_, event, object) in self.events.iter().filter(|event| event.0 == resource) {
            let key = object["metadata"][field].as_str();
            match *event {
                "DELETED" => objects.remove(&key),
                _ => objects.insert(key, object),
            };
        }
        objects
    }

    /// `Ok(None)` starts a watch.
    fn respond(
        &mut self,
        head: &str,
        path: &str,
        body: Value,
        recorded: &Value,
    ) -> Result<Option<Value>, u16> {
        let parts: Vec<_> = path.rsplit('/').collect();
        Ok(Some(match head.split(' ').next() {
            _ if !head.contains(&format!("Bearer {}", self.token)) => return Err(401),
            _ if parts[0] == self.failing => return Err(503),
            _ if head.contains("watch=true") => return Ok(None),
            Some("POST") if body["spec"]["token"] == "throttled" => return Err(429),
            Some("POST") if parts[0] == "events" => {
                self.reported.push(body.clone());
                body
            }
            Some("POST") => {
                let token = body["spec"]["token"].as_str().unwrap_or_default();
                self.review_count += 1;
                json!({"status": self.reviews.get(token).unwrap_or(&recorded["reviews"][token])})
            }
            // An empty patch reads the object.
            Some("PATCH") if body == json!({}) => self.patches.get(path).ok_or(404u16)?.clone(),
            Some("PATCH") => {
                self.patches.insert(path.to_owned(), body.clone());
                if body["kind"] == "ConfigMap" && head.contains("application/apply-patch+yaml") {
                    self.push("configmaps", "MODIFIED", body.clone());
                }
                if body["kind"] == "AuthorizationPolicy" {
                    // As in a server-side apply, the fields of other writers stay.
                    let found = self.objects(parts[1]).remove(&Some(parts[0])).cloned();
                    let mut policy = found.unwrap_or_else(|| body.clone());
                    policy["spec"]["rules"] = body["spec"]["rules"].clone();
                    self.push("authorizationpolicies", "MODIFIED", policy);
                }
                match self.has_old_definitions {
                    true => json!({"status": {}}),
                    false => body,
                }
            }
            Some("DELETE") if parts[1] == "authorizationpolicies" => {
                let deleted = json!({"metadata": {"name": parts[0]}});
                self.push("authorizationpolicies", "DELETED", deleted.clone());
                deleted
            }
            // The other ConfigMaps all have one name.
            _ if path.ends_with("/configmaps/istio") => self
                .objects("meshconfigs")
                .remove(&Some("istio"))
                .ok_or(404u16)?
                .clone(),
            _ if parts[1].starts_with("v1") => {
                self.pod_lists += usize::from(parts[0] == "pods");
                let items: Vec<_> = self.objects(parts[0]).into_values().collect();
                json!({"metadata": {"resourceVersion": self.events.len().to_string()}, "items": items})
            }
            _ => self
                .objects(parts[1])
                .remove(&Some(parts[if parts[1] == "configmaps" { 2 } else { 0 }]))
                .ok_or(404u16)?
                .clone(),
        }))
    }
}

async fn serve(
    mut stream: BufReader<TcpStream>,
    state: watch::Sender<State>,
    recorded: Arc<Value>,
) -> anyhow::Result<()> {
    state.subscribe().wait_for(|s| !s.is_silent).await?;
    let mut head = String::new();
    while stream.read_line(&mut head).await? > 2 {}
    let number_after = |text| {
        head.split(text)
            .nth(1)?
            .split(['&', ' ', '\r'])
            .next()?
            .parse()
            .ok()
    };
    let mut body = vec![0; number_after("content-length: ").unwrap_or(0)];
    stream.read_exact(&mut body).await?;
    let path = head.split([' ', '?']).nth(1).context("no path")?;
    let mut response = Ok(None);
    state.send_modify(|state| {
        response = state.respond(
            &head,
            path,
            serde_json::from_slice(&body).unwrap_or_default(),
            &recorded,
        )
    });
    let text = match &response {
        Ok(Some(object)) => format!("HTTP/1.0 200 OK\r\n\r\n{object}"),
        Ok(None) => "HTTP/1.0 200 OK\r\n\r\n".to_owned(),
        Err(code) => format!(
            "HTTP/1.0 {code} Error\r\nRetry-After: 7\r\n\r\n{}",
            json!({"code": code, "message": "failed"})
        ),
    };
    stream.write_all(text.as_bytes()).await?;
    if response == Ok(None) {
        let mut changes = state.subscribe();
        for next in number_after("resourceVersion=").unwrap_or(0).. {
            let (resource, event, object) = changes
                .wait_for(|state| state.events.len() > next)
                .await?
                .events[next]
                .clone();
            if path.ends_with(resource) {
                stream
                    .write_all(format!("{}\n", json!({"type": event, "object": object})).as_bytes())
                    .await?;
            }
        }
    }
    Ok(())
}
