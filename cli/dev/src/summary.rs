//! What `chancery dev` prints when it starts, is ready, and has stopped.

use std::path::Path;
use std::time::Duration;

use chancery_admin_client::DevKeys;
use chancery_base::printable;
use serde_json::{Value, json};

use crate::attestation::Credential;
use crate::cluster::Cluster;
use crate::folder::Folders;
use crate::ports::address;
use crate::process::Process;
use crate::programs::typed;
use crate::{Setup, config, issuer, test_user};

const NO_AGENT: &str = "warning: chancery-agent is neither beside this program nor in PATH, so workloads \
    cannot get SVIDs. Install the package chancery-agent, or build it with `cargo install`, and start again.";

pub(crate) fn starting(setup: &Setup) -> String {
    let mut line = format!("Starting {}", counted(setup.settings.nodes, "node"));
    if setup.programs.agent.is_some() {
        line += " and an agent";
    }
    if let departments @ 1.. = setup.settings.departments {
        line += &format!(", and the same for {}", counted(departments, "department"));
    }
    match setup.programs.agent {
        Some(_) => format!("{line}..."),
        None => format!("{NO_AGENT}\n{line}..."),
    }
}

/// `clusters` begins with the root.
pub(crate) fn text(setup: &Setup, clusters: &[Cluster], console: &str, took: Duration) -> String {
    let (settings, root) = (&setup.settings, &clusters[0]);
    let keys = match (settings.keys, &setup.programs.softhsm) {
        (DevKeys::Softhsm, _) => "in SoftHSM",
        (DevKeys::Disk, Some(_)) => "in files",
        (DevKeys::Disk, None) => "in files, because SoftHSM is not installed",
    };
    let mut folder = shell_word(setup.folders.state());
    if setup.folders.is_temporary() {
        folder += " (temporary; -dir keeps the cluster)";
    }
    let nodes = root.nodes.iter().map(|node| address(node.ports.api));
    let nodes: Vec<_> = nodes.map(|address| address.to_string()).collect();
    let agent = match root.agent {
        Some(_) => settings.spiffe_id(&Credential::agent().agent_path()),
        None => "not installed".to_owned(),
    };
    let mut text = format!(
        "Ready after {:.1} s. This cluster is for learning and tests, not for production.\n\n\
         Trust domain  : {}\n\
         Nodes         : {}\n\
         Agent         : {agent}\n\
         Your identity : {} (every process of user {})\n\
         CA keys       : {keys}\n\
         Folder        : {folder}\n\
         Console       : {console}\n",
        took.as_secs_f64(),
        settings.trust_domain,
        nodes.join(", "),
        settings.spiffe_id(&root.layout.user_path()),
        rustix::process::geteuid().as_raw(),
    );
    if settings.swarms {
        text += "Swarm         : hello, with the test user alice\n";
    }
    for cluster in clusters {
        text += &match cluster.layout.department {
            None => "\nIn another terminal, run:\n\n".to_owned(),
            Some(name) => format!("\nOr, to use department {name}:\n\n"),
        };
        for (name, value) in variables(setup, cluster) {
            text += &format!("  export {name}={value}\n");
        }
    }
    let commands = commands(setup).join("\n  ");
    format!("{text}\nThen try:\n\n  {commands}\n\nPress Ctrl-C to stop.\n")
}

/// One line. `clusters` begins with the root, whose fields are at the top level.
pub(crate) fn json(setup: &Setup, clusters: &[Cluster], console: &str, took: Duration) -> String {
    let departments = clusters[1..].iter().map(|department| {
        let name = json!({"name": department.layout.department});
        merged(name, cluster_json(setup, department))
    });
    let run = json!({
        "pid": std::process::id(),
        "ready_ms": took.as_millis(),
        "dir": setup.folders.state(),
        "console": console,
        "trust_domain": setup.settings.trust_domain,
        "keys": setup.settings.keys,
        "swarms": setup.settings.swarms,
        "departments": departments.collect::<Vec<_>>(),
    });
    format!("{}\n", merged(run, cluster_json(setup, &clusters[0])))
}

pub(crate) fn stopped(folders: &Folders) -> String {
    match folders.is_temporary() {
        true => "Stopped. The temporary folder is deleted.".to_owned(),
        false => format!(
            "Stopped. To continue, run `chancery dev -dir {}`.",
            shell_word(folders.state())
        ),
    }
}

/// Whether a path means the same in a shell and in a URL, without quotes or escapes.
pub(crate) fn is_plain(path: &Path) -> bool {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/._-+@".contains(byte);
    path.as_os_str().as_encoded_bytes().iter().all(is_plain)
}

/// A path as one word of a POSIX shell. Control characters are shown as escapes.
pub(crate) fn shell_word(path: &Path) -> String {
    let text = path.to_string_lossy();
    match is_plain(path) {
        true => text.into_owned(),
        false => format!("'{}'", printable(&text).replace('\'', r"'\''")),
    }
}

/// Their values need no quotes.
pub(crate) fn variables(setup: &Setup, cluster: &Cluster) -> Vec<(&'static str, String)> {
    let admin = cluster.layout.admin_socket().display().to_string();
    let mut variables = vec![("SPIRE_SERVER_PRIVATE_SOCKET", admin)];
    if let Some(agent) = &cluster.agent {
        let socket = format!("unix://{}", agent.files.socket.display());
        variables.push(("SPIFFE_ENDPOINT_SOCKET", socket));
    }
    if setup.settings.swarms {
        variables.extend([
            ("CHANCERY_SERVERS", config::servers(cluster).join(",")),
            ("CHANCERY_ISSUER", issuer::url(cluster)),
            (
                "CHANCERY_ISSUER_CA_FILE",
                issuer::file(setup, "ca.pem").display().to_string(),
            ),
        ]);
        if cluster.layout.department.is_none() {
            let token = test_user::token_file(setup).display().to_string();
            variables.push(("CHANCERY_USER_TOKEN_FILE", token));
        }
    }
    variables
}

/// Three commands that show what the flags asked for.
fn commands(setup: &Setup) -> [String; 3] {
    let (settings, server) = (&setup.settings, typed(&setup.programs.server));
    let user = settings.spiffe_id("/me");
    let svid = match &setup.programs.agent {
        Some(agent) => format!("{} api fetch x509", typed(agent)),
        None => format!("{server} x509 mint -spiffeID {user}"),
    };
    if settings.swarms {
        return [
            svid,
            format!("{server} swarm create research -minter {user}"),
            format!("{server} swarm mint research -task survey -count 3 -kind wit -write agents"),
        ];
    }
    let second = match settings.departments {
        0 => "entry show",
        _ => "cluster children",
    };
    let status = format!("{server} status");
    [svid, format!("{server} {second}"), status]
}

fn cluster_json(setup: &Setup, cluster: &Cluster) -> Value {
    let nodes = cluster.nodes.iter().map(|node| {
        let fields = json!({
            "id": node.id.to_string(),
            "api": address(node.ports.api),
            "peer": address(node.ports.peer),
            "http": address(node.ports.http),
        });
        merged(fields, process_json(&node.process))
    });
    let agent = cluster.agent.as_ref().map(|agent| {
        let id = setup.settings.spiffe_id(&Credential::agent().agent_path());
        merged(json!({"id": id}), process_json(agent))
    });
    json!({
        "env": Value::from_iter(variables(setup, cluster)),
        "spiffe_id": setup.settings.spiffe_id(&cluster.layout.user_path()),
        "bundle": cluster.layout.bundle(),
        "nodes": nodes.collect::<Vec<_>>(),
        "agent": agent,
        "issuer": setup.settings.swarms.then(|| issuer::url(cluster)),
        "issuer_ca": setup.settings.swarms.then(|| issuer::file(setup, "ca.pem")),
    })
}

fn process_json(process: &Process) -> Value {
    let files = &process.files;
    json!({"socket": files.socket, "config": files.config, "log": files.log, "pid_file": files.pid})
}

/// The fields of two objects.
fn merged(mut first: Value, second: Value) -> Value {
    if let (Value::Object(first), Value::Object(second)) = (&mut first, second) {
        first.extend(second);
    }
    first
}

fn counted(count: u8, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_word_read_by_a_shell_is_the_path() {
        for path in ["/tmp/a-1.x", "/a b", "/it's", "/\"$HOME\" `id` \\ *;#é"] {
            let script = format!("printf %s {}", shell_word(Path::new(path)));
            let mut shell = std::process::Command::new("sh");
            let output = shell.args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8(output.stdout).unwrap(), path);
        }
    }
}
