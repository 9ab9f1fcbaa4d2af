//! Finds the Docker or Podman container of a process in `/proc/PID/cgroup` (cgroups(7)), and the
//! selectors in its description.
//!
//! A process that may create cgroups below its own can give them any name. So the outermost
//! container of a path counts, and a container below the service manager of a user belongs to that
//! user's engine, never to that of the host.

use std::collections::BTreeMap;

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
    let lines = cgroups.lines();
    let paths = lines.filter_map(|line| line.splitn(3, ':').nth(2));
    let mut found = paths.filter_map(|path| in_path(path, own));
    let first = found.next();
    match found.all(|other| Some(other) == first) {
        true => Ok(first),
        false => Err(Ambiguous),
    }
}

fn in_path(path: &str, own: &str) -> Option<Container> {
    let (mut uid, mut parent) = (None, "");
    for name in path.split('/') {
        if let Some(unit) = name.strip_prefix("user@") {
            uid = uid.or(Some(unit.strip_suffix(".service")?.parse().ok()?));
        }
        let mut words = name.split(['-', '.', ':']);
        if let Some(id) = words.find(|word| is_id(word) && !own.contains(word)) {
            // conmon monitors a container from outside. The others are runtimes of Kubernetes.
            let is_other = ["conmon", "crio", "cri-containerd"].map(|word| name.contains(word));
            let engine = match name.starts_with("libpod") || parent == "libpod" {
                true => Engine::Podman,
                false => Engine::Docker,
            };
            let id = id.to_owned();
            return (!is_other.contains(&true)).then_some(Container { id, engine, uid });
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
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const USER: &str = "/user.slice/user-1000.slice/user@1000.service";
    const IN_CONTAINERS: [(&str, Engine, Option<u32>); 11] = [
        (
            "0::/\n5:memory:/docker/ID\n1:name=systemd:/docker/ID",
            Engine::Docker,
            None,
        ),
        ("0::/system.slice/docker-ID.scope", Engine::Docker, None),
        ("0::/../docker-ID.scope", Engine::Docker, None),
        ("0::/../ID", Engine::Docker, None),
        ("0::/docker/OWN/docker/ID", Engine::Docker, None),
        (
            "0::USER/user.slice/docker-ID.scope",
            Engine::Docker,
            Some(1000),
        ),
        ("3:pids:/libpod_parent/libpod-ID", Engine::Podman, None),
        (
            "0::/machine.slice/libpod-ID.scope/container",
            Engine::Podman,
            None,
        ),
        (
            "0::/system.slice/web.service/libpod-payload-ID",
            Engine::Podman,
            None,
        ),
        (
            "0::USER/user.slice/libpod-ID.scope/container",
            Engine::Podman,
            Some(1000),
        ),
        // A user's own cgroups cannot claim the host's engine, or that of another user.
        (
            "0::USER/user@0.service/machine.slice/libpod-ID.scope",
            Engine::Podman,
            Some(1000),
        ),
    ];

    fn find_in(pattern: &str) -> Result<Option<Container>, Ambiguous> {
        let own = "0c".repeat(32);
        let text = pattern.replace("USER", USER).replace("OWN", &own);
        let text = text.replace("ID", &"a1".repeat(32));
        find(
            &text.replace("OTHER", &"b2".repeat(32)),
            &format!("0::/docker/{own}"),
        )
    }

    fn expected(engine: Engine, uid: Option<u32>) -> Result<Option<Container>, Ambiguous> {
        let id = "a1".repeat(32);
        Ok(Some(Container { id, engine, uid }))
    }

    #[test]
    fn find_with_each_engine_and_cgroup_version_returns_the_container() {
        for (pattern, engine, uid) in IN_CONTAINERS {
            assert_eq!(find_in(pattern), expected(engine, uid), "{pattern}");
        }
    }

    #[test]
    fn find_outside_containers_of_these_engines_is_none() {
        for pattern in [
            "",
            "0::/system.slice/docker.service",
            "0::/docker/OWN/init.scope",
            "0::/machine.slice/libpod-conmon-ID.scope",
            "0::/kubepods.slice/cri-containerd-OTHER.scope/docker-ID.scope",
            "0::/user.slice/user@x.service/docker-ID.scope",
        ] {
            assert_eq!(find_in(pattern), Ok(None), "{pattern}");
        }
    }

    #[test]
    fn find_with_conflicting_hierarchies_fails() {
        assert_eq!(
            find_in("2:cpu:/docker/ID\n1:pids:/docker/OTHER"),
            Err(Ambiguous)
        );
    }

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

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn find_ignores_cgroups_that_the_process_created(
            (pattern, engine, uid) in proptest::sample::select(&IN_CONTAINERS[..]),
            below in "(/(user@7\\.service|OTHER|libpod-OTHER\\.scope|[^\n/]{1,9})){1,4}",
        ) {
            prop_assert_eq!(find_in(&format!("{pattern}{below}")), expected(engine, uid));
        }
    }
}
