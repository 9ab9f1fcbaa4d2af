//! Workloads that call an agent, good and bad ones.

use std::io::{BufRead as _, BufReader};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::Context as _;
use chancery_api::workload::X509svidResponse;
use chancery_api::workload::spiffe_workload_api_client::SpiffeWorkloadApiClient;
use hyper_util::rt::TokioIo;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use tonic::Request;
use tonic::transport::{Channel, Endpoint, Uri};

/// User and group `nobody`.
pub const NOBODY: u32 = 65_534;

/// A request with the header that the Workload API requires.
pub fn request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    let value = tonic::metadata::MetadataValue::from_static("true");
    request.metadata_mut().insert("workload.spiffe.io", value);
    request
}

/// The SPIFFE IDs in a response.
pub fn ids(answer: &X509svidResponse) -> Vec<&str> {
    let ids = answer.svids.iter().map(|svid| svid.spiffe_id.as_str());
    ids.collect()
}

/// Connects to an agent, and waits until it serves. It listens before that, and holds calls back.
///
/// # Errors
/// No agent listens, or it ends or does not serve within a minute.
pub async fn connect_serving(socket: &Path) -> anyhow::Result<Channel> {
    let channel = crate::tls::connect_admin(socket).await?;
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await?;
    // An unknown method has no effect, and counts in the metrics of no real one.
    let path = tonic::codegen::http::uri::PathAndQuery::from_static("/chancery.tests.None/None");
    let call = client.unary(
        Request::new(()),
        path,
        tonic_prost::ProstCodec::<(), ()>::default(),
    );
    match tokio::time::timeout(crate::cluster::LIMIT, call).await? {
        Err(status) if status.code() != tonic::Code::Unimplemented => Err(status.into()),
        _ => Ok(channel),
    }
}

/// The process that listens on a socket.
///
/// # Errors
/// There is none.
pub async fn listener(socket: &Path) -> anyhow::Result<Pid> {
    let stream = tokio::net::UnixStream::connect(socket).await?;
    let pid = stream.peer_cred()?.pid().and_then(Pid::from_raw);
    pid.context("the listener has no process id")
}

/// A client on an existing connection; it does not reconnect.
///
/// # Errors
/// It is closed.
pub async fn client(
    stream: std::os::unix::net::UnixStream,
) -> anyhow::Result<SpiffeWorkloadApiClient<Channel>> {
    stream.set_nonblocking(true)?;
    let mut stream = Some(TokioIo::new(tokio::net::UnixStream::from_std(stream)?));
    let connector = tower::service_fn(move |_: Uri| {
        let stream = stream.take();
        async move { stream.ok_or_else(|| std::io::Error::other("the connection has ended")) }
    });
    let endpoint = Endpoint::from_static("http://workload");
    let channel = endpoint.connect_with_connector(connector).await?;
    Ok(SpiffeWorkloadApiClient::new(channel))
}

/// A process that is connected to an agent and idle.
pub struct Idler {
    process: Child,
    connection: i32,
}

impl Idler {
    /// Starts a process that connects to `socket` with this user and group id.
    ///
    /// # Errors
    /// It does not connect.
    pub fn start(socket: &Path, uid: u32) -> anyhow::Result<Self> {
        // The Python interpreter may be in a folder that only its owner can read.
        let script = "import os,socket,sys\nn=int(sys.argv[2])\nos.setgroups([])\nos.setgid(n)\nos.setuid(n)\n\
             s=socket.socket(socket.AF_UNIX)\ns.connect(sys.argv[1])\nprint(s.fileno(),flush=True)\n\
             sys.stdin.read()";
        let mut process = Command::new("python3")
            .args(["-c", script])
            .arg(socket)
            .arg(uid.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("python3")?;
        let said = process.stdout.take().context("no output")?;
        let mut line = String::new();
        BufReader::new(said).read_line(&mut line)?;
        let connection = line.trim().parse().context("it did not connect")?;
        Ok(Self {
            process,
            connection,
        })
    }

    /// Its process id.
    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// A copy of its connection, as a forked child would inherit it.
    ///
    /// # Errors
    /// Permission denied.
    pub fn inherit(&self) -> anyhow::Result<std::os::unix::net::UnixStream> {
        let pid = i32::try_from(self.id())?;
        let pid = Pid::from_raw(pid).context("a process id")?;
        let process: OwnedFd = pidfd_open(pid, PidfdFlags::empty())?;
        let connection = pidfd_getfd(process.as_fd(), self.connection, PidfdGetfdFlags::empty())?;
        Ok(connection.into())
    }

    /// Kills and reaps it, so that its process id is free.
    ///
    /// # Errors
    /// The system's.
    pub fn end(&mut self) -> anyhow::Result<()> {
        self.process.kill()?;
        self.process.wait()?;
        Ok(())
    }
}

impl Drop for Idler {
    fn drop(&mut self) {
        let _ = self.end();
    }
}
