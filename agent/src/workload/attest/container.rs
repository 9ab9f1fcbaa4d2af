//! Finds the Docker or Podman container of a process in `/proc/PID/cgroup` (cgroups(7)), and the
//! selectors in its description.
//!
//! A process that may create cgroups below its own can give them any name. So the attestor uses the
//! outermost container of a path, and a container below the service manager of a user belongs to
//! that user's engine, never to that of the host.
//!
//! `tests/vectors/cgroups.txt` lists the known layouts.

use std::collections::BTreeMap;

use chancery_kubernetes::cgroup::paths;
use serde::Deserialize;

/// The program that runs containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Engine {
    /// Docker, or another engine with its API and cgroups.
    Docker,
    /// Podman.
    Podman,
}

/// The container that a process runs in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    /// 64 hexadecimal digits.
    pub id: String,
    /// Its engine.
    pub engine: Engine,
    /// The user whose rootless engine runs it.
    pub uid: Option<u32>,
}

/// The hierarchies of cgroup v1 name different containers.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the cgroups of the process belong to several containers")]
pub struct Ambiguous;

/// The container, or `None` for a process outside containers. `own` are the cgroups of the agent:
/// if it runs in a container together with the engine, the containers of that engine are inside.
///
/// # Errors
/// [`Ambiguous`].
pub fn find(cgroups: &str, own: &str) -> Result<Option<Container>, Ambiguous> {
    let mut found = paths(cgroups).filter_map(|path| in_path(path, own));
    let first = found.next();
    match found.all(|other| Some(other) == first) {
        true => Ok(first),
        false => Err(Ambiguous),
    }
}

/// For a process without a container: a path that seems to belong to Docker or Podman anyway.
pub fn unknown_layout(cgroups: &str) -> Option<&str> {
    paths(cgroups).find(|path| {
        let has_id = path.split(['/', '-', '.', ':', '_']).any(is_id);
        let is_of_engine = |name: &str| {
            let is_scope = name.starts_with("docker-") || name.starts_with("libpod-");
            ["docker", "libpod", PODMAN_PARENT].contains(&name)
                || (is_scope && name.ends_with(".scope"))
        };
        !has_id && !path.ends_with("/conmon") && path.split('/').any(is_of_engine)
    })
}

/// Holds `libpod-ID` for each container, and `ID` for each pod, with the cgroupfs driver.
const PODMAN_PARENT: &str = "libpod_parent";
/// Beginnings of the cgroups of other runtimes, and of the monitor that runs beside a container.
const NOT_OF_AN_ENGINE: [&str; 4] = ["libpod-conmon-", "crio-", "cri-containerd-", "nerdctl-"];

fn in_path(path: &str, own: &str) -> Option<Container> {
    let (mut uid, mut parent) = (None, "");
    for name in path.split('/') {
        if let Some(unit) = name.strip_prefix("user@") {
            uid = uid.or(Some(unit.strip_suffix(".service")?.parse().ok()?));
        }
        let is_pod = parent == PODMAN_PARENT && is_id(name);
        // Podman starts health checks from a service that it names after the container.
        let may_be_container = !is_pod && !name.ends_with(".service");
        let mut words = name.split(['-', '.', ':']);
        let id = words.find(|word| is_id(word) && !own.contains(word));
        if let Some(id) = id.filter(|_| may_be_container) {
            let is_other = NOT_OF_AN_ENGINE.iter().any(|other| name.starts_with(other))
                || name.contains(":cri-containerd:")
                || parent == "k8s.io";
            let engine = match name.starts_with("libpod") || parent == "libpod" {
                true => Engine::Podman,
                false => Engine::Docker,
            };
            let id = id.to_owned();
            return (!is_other).then_some(Container { id, engine, uid });
        }
        parent = name;
    }
    None
}

fn is_id(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The response of `GET /containers/ID/json` (Docker Engine API).
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Description {
    /// An engine also finds containers by name, which can look like the ID of another one.
    pub id: String,
    /// Digest of the image's configuration.
    #[serde(default)]
    image: String,
    config: Config,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Config {
    labels: Option<BTreeMap<String, String>>,
    env: Option<Vec<String>>,
    /// The image as the container's creator named it.
    #[serde(default)]
    image: String,
}

impl Description {
    /// Values of the selectors of type `docker`, as SPIRE's agent spells them.
    pub fn selectors(&self) -> Vec<String> {
        let Config { labels, env, image } = &self.config;
        let labels = labels.iter().flatten();
        let mut values: Vec<_> = labels.map(|(k, v)| format!("label:{k}:{v}")).collect();
        values.extend(env.iter().flatten().map(|pair| format!("env:{pair}")));
        if !image.is_empty() {
            values.push(format!("image_id:{image}"));
        }
        // Of the image that the container runs, even if its name now belongs to another one.
        let digest = self.image.strip_prefix("sha256:").unwrap_or(&self.image);
        if is_id(digest) {
            values.push(format!("image_config_digest:sha256:{digest}"));
        }
        values
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_without_labels_and_environment_name_the_image() {
        let id = "a1".repeat(32);
        let json = format!(
            r#"{{"Id":"x","Image":"{id}","Config":{{"Labels":null,"Env":null,"Image":"web:1"}}}}"#
        );
        let description: Description = serde_json::from_str(&json).unwrap();
        let digest = format!("image_config_digest:sha256:{id}");
        assert_eq!(description.selectors(), ["image_id:web:1", &digest]);
    }
}
