//! Chooses the server's admin socket and connects to it.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chancery_base::folders;
use chancery_base::package;
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tonic::transport::{Endpoint, Uri};

use crate::channel::{Channel, Route};
use crate::error::CliError;
use crate::host::Host;

/// SPIRE's default, which servers with SPIRE's set of defaults share.
pub const DEFAULT_SOCKET: &str = "/tmp/spire-server/private/api.sock";

/// SPIRE's environment variable for the admin socket.
pub const SOCKET_VARIABLE: &str = "SPIRE_SERVER_PRIVATE_SOCKET";
const TEMPLATE_VARIABLE: &str = "SPIRE_SERVER_PRIVATE_SOCKET_TEMPLATE";

/// Longest wait for a connection.
const CONNECT_DEADLINE: Duration = Duration::from_secs(5);

/// The socket to connect to. As with SPIRE, a `-socketPath` other than the default comes first,
/// then `-instance`, then the environment.
///
/// # Errors
/// [`CliError::Instance`] if `-instance` has no usable template.
pub fn socket(
    socket_path: Option<&Path>,
    instance: &str,
    host: &Host<'_>,
) -> Result<PathBuf, CliError> {
    let variable = |name| (host.variable)(name).filter(|value| !value.is_empty());
    let from_instance = match (instance, variable(TEMPLATE_VARIABLE)) {
        ("", _) => None,
        (_, None) => {
            return Err(CliError::Instance(
                "you must define SPIRE_SERVER_PRIVATE_SOCKET_TEMPLATE to use the instance flag",
            ));
        }
        (_, Some(template)) if !template.contains("%i") => {
            return Err(CliError::Instance(
                "failed to find %i in SPIRE_SERVER_PRIVATE_SOCKET_TEMPLATE",
            ));
        }
        (instance, Some(template)) => Some(template.replace("%i", instance)),
    };
    if let Some(path) = socket_path.filter(|path| *path != Path::new(DEFAULT_SOCKET)) {
        return Ok(path.to_owned());
    }
    let default = || match socket_path.is_some() || host.is_spire_server {
        true => DEFAULT_SOCKET,
        false => default_socket(|path| Some(std::fs::symlink_metadata(path).ok()?.uid())),
    };
    Ok(from_instance
        .or_else(|| variable(SOCKET_VARIABLE))
        .unwrap_or_else(|| default().to_owned())
        .into())
}

/// The package's socket if it or the package's configuration is there, and no server has SPIRE's. Every user can create that one, so
/// another user's does not count while the package's server runs.
fn default_socket(owner_of: impl Fn(&str) -> Option<u32>) -> &'static str {
    let has_spires = owner_of(DEFAULT_SOCKET)
        .is_some_and(|user| folders::is_own(user) || owner_of(package::ADMIN_SOCKET).is_none());
    let has_own = [package::ADMIN_SOCKET, "/etc/chancery/chancery.toml"]
        .into_iter()
        .any(|path| owner_of(path).is_some());
    match !has_spires && has_own {
        true => package::ADMIN_SOCKET,
        false => DEFAULT_SOCKET,
    }
}

/// Connects to the server at `socket`.
///
/// # Errors
/// [`CliError::Unreachable`] with the system's reason, within `CONNECT_DEADLINE`.
pub async fn connect(socket: &Path) -> Result<Channel, CliError> {
    let unreachable = |cause: String| CliError::Unreachable {
        socket: socket.to_owned(),
        cause,
    };
    let path = socket.to_owned();
    let connector = tower::service_fn(move |_: Uri| {
        let path = path.clone();
        async move {
            let stream = UnixStream::connect(&path).await?;
            check_server(&path, &stream)?;
            Ok::<_, io::Error>(TokioIo::new(stream))
        }
    });
    // gRPC's authority for a Unix socket.
    let endpoint = Endpoint::from_static("http://localhost");
    let connected = endpoint.connect_with_connector(connector);
    match tokio::time::timeout(CONNECT_DEADLINE, connected).await {
        Ok(Ok(channel)) => Ok(Channel::new(Route::Socket(socket.to_owned(), channel))),
        Ok(Err(error)) => Err(unreachable(innermost(&error))),
        Err(_) => Err(unreachable(format!(
            "nothing accepted the connection within {} s",
            CONNECT_DEADLINE.as_secs()
        ))),
    }
}

/// If every user can write to a folder above the socket, only a server of root or of the current
/// user is accepted.
fn check_server(path: &Path, stream: &UnixStream) -> io::Result<()> {
    let user = stream.peer_cred()?.uid();
    if folders::is_own(user) {
        return Ok(());
    }
    match folders::open_above(path)? {
        None => Ok(()),
        Some(folder) => Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            format!(
                "the socket's server runs as user {user}, and every user can write to \
                 {}: run this command as that user, or \
                 set the server's api.admin_socket to a path in a folder that root owns, such as /run/chancery/api.sock",
                folder.display()
            ),
        )),
    }
}

/// The innermost cause. The transport wraps it in errors that add no information.
pub fn innermost(error: &(dyn std::error::Error + 'static)) -> String {
    let mut cause = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The socket chosen for these flags and variables.
    fn chosen(
        socket_path: &str,
        instance: &str,
        variables: &[(&str, &str)],
    ) -> Result<String, String> {
        let variable = |name: &str| {
            let found = variables.iter().find(|(key, _)| *key == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        let host = Host {
            stdin: &mut io::empty(),
            stdout: &mut io::sink(),
            stdout_is_terminal: false,
            stderr: &mut io::sink(),
            variable: &variable,
            now_unix_s: 0,
            commit: None,
            stderr_is_terminal: false,
            stdout_is_file: false,
            bar_width: 0,
            has_plain_errors: false,
            is_spire_server: false,
        };
        socket(Some(Path::new(socket_path)), instance, &host)
            .map(|path| path.display().to_string())
            .map_err(|error| error.with_causes())
    }

    #[test]
    fn default_socket_file_of_another_user_does_not_hide_the_package() {
        let with = |owner| {
            default_socket(|path| {
                if path == DEFAULT_SOCKET {
                    owner
                } else {
                    Some(0)
                }
            })
        };
        assert_eq!(
            [None, Some(u32::MAX - 1), Some(0)].map(with),
            [package::ADMIN_SOCKET, package::ADMIN_SOCKET, DEFAULT_SOCKET]
        );
    }

    #[test]
    fn socket_flags_and_variables_have_spire_s_precedence() {
        let both = [
            (TEMPLATE_VARIABLE, "/run/%i/api.sock"),
            (SOCKET_VARIABLE, "/run/own.sock"),
        ];
        assert_eq!(
            chosen(DEFAULT_SOCKET, "", &[]).as_deref(),
            Ok(DEFAULT_SOCKET)
        );
        assert_eq!(
            chosen(DEFAULT_SOCKET, "", &both).as_deref(),
            Ok("/run/own.sock")
        );
        assert_eq!(
            chosen(DEFAULT_SOCKET, "b", &both).as_deref(),
            Ok("/run/b/api.sock")
        );
        assert_eq!(chosen("/x.sock", "b", &both).as_deref(), Ok("/x.sock"));
        assert_eq!(chosen("/x.sock", "", &both).as_deref(), Ok("/x.sock"));
    }

    #[test]
    fn socket_instance_without_usable_template_fails() {
        let missing = chosen(DEFAULT_SOCKET, "b", &[]).unwrap_err();
        assert!(missing.contains("you must define SPIRE_SERVER_PRIVATE_SOCKET_TEMPLATE"));
        let empty = chosen("/x.sock", "b", &[(TEMPLATE_VARIABLE, "")]).unwrap_err();
        assert_eq!(empty, missing);
        let no_place = chosen("/x.sock", "b", &[(TEMPLATE_VARIABLE, "/run/x")]).unwrap_err();
        assert!(no_place.contains("failed to find %i"));
    }

    #[tokio::test]
    async fn connect_socket_of_another_user_in_open_folder_fails() {
        use std::os::unix::fs::PermissionsExt as _;
        use std::os::unix::process::CommandExt as _;
        let home = tempfile::tempdir().unwrap();
        let open = home.path().join("open");
        std::fs::create_dir(&open).unwrap();
        let everybody = std::fs::Permissions::from_mode(0o1777);
        std::fs::set_permissions(&open, everybody).unwrap();
        std::fs::set_permissions(home.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        let path = open.join("api.sock");
        // Every Debian has Perl, which listens as the user of its process.
        let listen = "socket(S, AF_UNIX, SOCK_STREAM, 0) && bind(S, sockaddr_un($ARGV[0])) && listen(S, 5) or die $!;
            $| = 1; print qq(listening\n); <STDIN>";
        let mut server = std::process::Command::new("perl")
            .args(["-MSocket", "-e", listen])
            .arg(&path)
            .uid(65534)
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        let stdout = server.stdout.take().unwrap();
        io::BufRead::read_line(&mut io::BufReader::new(stdout), &mut line).unwrap();
        assert_eq!(line, "listening\n");
        let error = connect(&path).await.map(drop).expect_err("it is nobody's");
        let said = error.with_causes();
        for part in ["server runs as user 65534", "api.admin_socket"] {
            assert!(said.contains(part), "{said}");
        }
        // It exits when its input ends.
        drop(server.stdin.take());
        server.wait().unwrap();
    }
}
