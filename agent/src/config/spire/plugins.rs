//! The section `plugins`: SPIRE's built-in plugins, and the settings that replace them.

use std::path::Path;

use chancery_config::spire::Severity::{Error, Info, Warning};
use chancery_config::spire::plugins::{self, Plugin};
use chancery_config::spire::{Section, Severity, Work};

use super::agent::OWN_FOLDER;
use super::{broker, copy};

const TYPES: &[&str] = &[
    "KeyManager",
    "NodeAttestor",
    "SVIDStore",
    "WorkloadAttestor",
];
const UNIX: &str = "workload_attestor.unix";
const K8S: &str = "workload_attestor.k8s";
const DOCKER: &str = "workload_attestor.docker";

/// An attestor that both agents have.
struct Attestor {
    /// Our section. It ends with the attestor's name.
    section: &'static str,
    /// Keys with the same name and meaning.
    copied: &'static [&'static str],
    without_counterpart: &'static [(&'static str, Severity, &'static str)],
}

const LOCATOR: &str = "not needed: the agent recognises the cgroups of all common runtimes";
const SIGSTORE: &str = "not carried over: the agent verifies no signatures of images; run SPIRE's attestor as an external plugin, \
    or verify images in an admission controller";
const PASSWORD: &str = "not carried over: write this secret to a file with mode 0600, and set the key of this name with `_file` \
    in the converted configuration";

#[rustfmt::skip]
const ATTESTORS: &[Attestor] = &[
    Attestor { section: "node_attestor.aws_iid", copied: &["ec2_metadata_endpoint"], without_counterpart: &[] },
    Attestor { section: "node_attestor.azure_imds", copied: &["tenant_domain"], without_counterpart: &[] },
    Attestor { section: "node_attestor.gcp_iit", copied: &["identity_token_host", "service_account"], without_counterpart: &[] },
    Attestor { section: "node_attestor.http_challenge", copied: &["hostname", "agentname", "port", "advertised_port"], without_counterpart: &[] },
    Attestor { section: "node_attestor.k8s_psat", copied: &["cluster", "token_path"], without_counterpart: &[] },
    Attestor { section: "node_attestor.sshpop", copied: &["host_key_path", "host_cert_path"], without_counterpart: &[] },
    Attestor {
        section: "node_attestor.tpm_devid",
        copied: &["devid_cert_path", "devid_priv_path", "devid_pub_path", "tpm_device_path"],
        without_counterpart: &[
            ("devid_password", Error, PASSWORD),
            ("endorsement_hierarchy_password", Error, PASSWORD),
            ("owner_hierarchy_password", Error, PASSWORD),
        ],
    },
    Attestor {
        section: "node_attestor.x509pop",
        copied: &["private_key_path", "certificate_path", "intermediates_path"],
        without_counterpart: &[(
            "spiffe_endpoint_socket", Error,
            "not carried over: write the SVID to files, for example by `chancery-agent exec`, and set certificate_path and private_key_path",
        )],
    },
    Attestor { section: UNIX, copied: &["discover_workload_path", "workload_size_limit"], without_counterpart: &[] },
    Attestor { section: "workload_attestor.systemd", copied: &[], without_counterpart: &[] },
    Attestor {
        section: DOCKER,
        copied: &["docker_socket_path", "podman_socket_path", "podman_socket_path_template"],
        without_counterpart: &[
            ("container_id_cgroup_matchers", Warning, "not carried over: the agent recognises the cgroups of all common runtimes, and no others"),
            ("docker_host", Error, "not carried over: it is for Windows; use docker_socket_path"),
            ("docker_version", Info, "not needed: the agent works with every version of the engine's API"),
            ("sigstore", Error, SIGSTORE),
            ("use_new_container_locator", Info, LOCATOR),
            ("verbose_container_locator_logs", Info, LOCATOR),
        ],
    },
    Attestor {
        section: K8S,
        copied: &[
            "certificate_path", "disable_container_selectors", "enable_namespace_labels", "kubelet_ca_path", "kubelet_read_only_port",
            "kubelet_secure_port", "max_poll_attempts", "node_name", "node_name_env", "poll_retry_interval", "private_key_path",
            "skip_kubelet_verification", "token_path", "use_anonymous_authentication",
        ],
        without_counterpart: &[
            ("disable_kubelet_client", Error, "not carried over: the agent always attests the processes of pods; source = \"api_server\" does so without the kubelet"),
            ("reload_interval", Info, "not needed: the agent reads changed credentials by itself"),
            ("sigstore", Error, SIGSTORE),
            ("use_new_container_locator", Info, LOCATOR),
            ("verbose_container_locator_logs", Info, LOCATOR),
        ],
    },
];

pub(super) fn carry(work: &mut Work, section: Section<'_>) {
    let (mut key_managers, mut node_attestors, mut has_unix) = (0, 0, false);
    plugins::carry(work, section, TYPES, |work, plugin| {
        key_managers += usize::from(plugin.kind == "KeyManager");
        node_attestors += usize::from(plugin.kind == "NodeAttestor");
        has_unix |= (plugin.kind, plugin.name) == ("WorkloadAttestor", "unix");
        built_in(work, plugin);
    });
    for (kind, count) in [
        ("KeyManager", key_managers),
        ("NodeAttestor", node_attestors),
    ] {
        if count != 1 {
            let why = format!("must have exactly one enabled {kind}, not {count}");
            work.remark(None, "plugins", why);
        }
    }
    // Otherwise entries with `unix` selectors would match workloads that SPIRE gives nothing.
    if !has_unix {
        work.set_at(
            (None, "plugins".into()),
            "workload_attestor.unix.enabled",
            false.into(),
        );
    }
}

fn built_in(work: &mut Work, plugin: Plugin<'_>) {
    let Plugin {
        kind,
        name,
        at,
        data,
    } = plugin;
    let Some(data) = data else { return };
    let section = match kind {
        "NodeAttestor" => format!("node_attestor.{name}"),
        "WorkloadAttestor" => format!("workload_attestor.{name}"),
        _ => String::new(),
    };
    if let Some(known) = ATTESTORS.iter().find(|known| known.section == section) {
        return attestor(work, known, data);
    }
    match (kind, name) {
        ("NodeAttestor", "join_token") => work.unknown(&data),
        ("KeyManager", "memory") => {
            work.set_at(at, "keys", "memory".into());
            work.unknown(&data);
        }
        ("KeyManager", "disk") => disk_keys(work, data),
        _ if TYPES.contains(&kind) => {
            let why = "not carried over: it is not built in; remove it, or run it as an external plugin (docs/guides/plugins.md)";
            work.remark(at.0, &at.1, why);
        }
        _ => work.remark(
            at.0,
            &at.1,
            "unknown type of plugin; SPIRE's agent has none of that name",
        ),
    }
}

fn attestor(work: &mut Work, attestor: &Attestor, mut data: Section<'_>) {
    work.draft.add_section(attestor.section);
    copy(work, &mut data, attestor.section, attestor.copied);
    work.without_counterpart(&mut data, attestor.without_counterpart);
    match attestor.section {
        DOCKER => {
            let why = "rootless containers get selectors only if their users are in workload_attestor.docker.rootless_uids \
                       of a converted configuration";
            work.add(Warning, data.line, &data.path, why);
            work.refuse_unknown(&data);
        }
        K8S => {
            // SPIRE then attests every process of a pod.
            let unchecked = work
                .draft
                .get("workload_attestor.k8s.disable_container_selectors");
            if unchecked.and_then(toml::Value::as_bool) == Some(true) {
                let key = "workload_attestor.k8s.attest_ephemeral_containers";
                work.set_at((data.line, data.path.clone()), key, true.into());
            }
            if let Some(mut experimental) = work.section(&mut data, "experimental") {
                if let Some(section) = work.section(&mut experimental, "broker") {
                    broker::kubernetes(work, section);
                }
                let why = "not carried over: the cache of the API server's objects has no settings";
                work.without_counterpart(&mut experimental, &[("api_server", Info, why)]);
                work.refuse_unknown(&experimental);
            }
            work.refuse_unknown(&data);
        }
        _ => work.unknown(&data),
    }
}

/// The agent's key is always in its `data_dir`.
fn disk_keys(work: &mut Work, mut data: Section<'_>) {
    if let Some((found, directory)) = work.take_text(&mut data, "directory") {
        let expected = std::path::absolute(Path::new(&directory).join(OWN_FOLDER)).ok();
        let data_dir = work.draft.get("data_dir").and_then(toml::Value::as_str);
        if data_dir.map(Path::new) != expected.as_deref() {
            let why = "not carried over: the agent stores its key in data_dir, with mode 0600";
            work.add_on(Warning, &found, why);
        }
    }
    work.unknown(&data);
}
