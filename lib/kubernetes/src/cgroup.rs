//! Finds the pod and the container of a process in `/proc/PID/cgroup` (cgroups(7)).
//!
//! A process that may create cgroups below its own can give them any name. So only the outermost
//! pod and container of a path are used. Cgroups below the service manager of a user are ignored,
//! unless the reader itself runs in a pod there.
//!
//! `tests/vectors/cgroups.txt` lists the known layouts.

/// The container that a process runs in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerRef {
    /// `None` if the path does not name the pod: a cgroup namespace hides the reader's own pod, and
    /// a kubelet without `cgroupsPerQOS` creates no cgroups for pods.
    pub pod_uid: Option<String>,
    /// 64 hexadecimal digits.
    pub id: String,
}

/// The hierarchies of cgroup v1 name different containers.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the cgroups of the process belong to several containers")]
pub struct Ambiguous;

/// The container, or `None` for a process outside pods. `own` are the cgroups of the reader.
///
/// # Errors
/// [`Ambiguous`].
pub fn container(cgroups: &str, own: &str) -> Result<Option<ContainerRef>, Ambiguous> {
    let mut found = paths(cgroups).filter_map(|path| in_path(path, own));
    let first = found.next();
    match found.all(|other| Some(other) == first) {
        true => Ok(first),
        false => Err(Ambiguous),
    }
}

/// For a process without a [`container`]: a path that seems to belong to Kubernetes anyway.
pub fn unknown_layout(cgroups: &str) -> Option<&str> {
    paths(cgroups).find(|path| {
        let is_of_kubernetes = |name: &str| {
            name.contains("kubepods") || pod_uid(name).is_some() || of_runtime(name).is_some()
        };
        !path.contains(MONITOR) && path.split('/').any(is_of_kubernetes)
    })
}

/// The path in each hierarchy.
pub fn paths(cgroups: &str) -> impl Iterator<Item = &str> {
    let lines = cgroups.lines();
    lines.filter_map(|line| line.splitn(3, ':').nth(2))
}

/// CRI-O's monitor runs beside its container, in a cgroup that has the container's ID.
const MONITOR: &str = "crio-conmon-";

fn in_path(path: &str, own: &str) -> Option<ContainerRef> {
    if let Some(id) = without_pod(path) {
        return Some(ContainerRef { pod_uid: None, id });
    }
    let is_trusted = |name: &&str| !name.starts_with("user@") || has_pod_below(own, name);
    let mut names = path.split('/').take_while(is_trusted);
    let (name, uid) = names.find_map(|name| Some((name, pod_uid(name)?)))?;
    // `SLICE:RUNTIME:ID` if the kubelet uses the systemd driver and the runtime does not.
    let id = container_id(name).or_else(|| container_id(names.next()?))?;
    Some(ContainerRef {
        pod_uid: Some(uid),
        id,
    })
}

/// A container in one of the places where only a runtime creates cgroups, and no pod is named.
fn without_pod(path: &str) -> Option<String> {
    let names = path.split('/').skip(1);
    let levels_up = names.clone().take_while(|name| *name == "..").count();
    let mut names = names.skip(levels_up);
    match names.next()? {
        "k8s.io" => container_id(names.next()?),
        "system.slice" | "crio" => of_runtime(names.next()?),
        // Beside the reader. crun puts the reader one level deeper than runc does.
        name if matches!(levels_up, 1 | 2) && pod_uid(name).is_none() => container_id(name),
        _ => None,
    }
}

/// Whether these cgroups are in a pod below the service manager `unit`: Kubernetes runs rootless.
fn has_pod_below(cgroups: &str, unit: &str) -> bool {
    paths(cgroups).any(|path| {
        let mut below = path.split('/').skip_while(|name| *name != unit);
        below.any(|name| pod_uid(name).is_some())
    })
}

/// From `RUNTIME-ID.scope` of a runtime that serves only Kubernetes.
fn of_runtime(name: &str) -> Option<String> {
    container_id(name).filter(|_| name.starts_with("crio-") || name.starts_with("cri-containerd-"))
}

/// From `podUID` (cgroupfs driver) or `kubepods-QOS-podUID.slice` (systemd driver).
fn pod_uid(name: &str) -> Option<String> {
    let name = name.split('.').next()?;
    let uid = name
        .strip_prefix("pod")
        .or_else(|| Some(name.rsplit_once("-pod")?.1))?;
    let uid = uid.replace('_', "-");
    // The UID of a static pod has no hyphens.
    is_hex(&uid.replace('-', ""), 32).then_some(uid)
}

/// From `ID`, or `RUNTIME-ID.scope`.
fn container_id(name: &str) -> Option<String> {
    name.split(['-', '.', ':'])
        .find(|word| is_hex(word, 64) && !name.starts_with(MONITOR))
        .map(str::to_owned)
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}
