//! A web server that follows a script, and a proxy.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use rustls::ServerConfig;
use rustls_pki_types::PrivateKeyDer;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;

/// A self-signed certificate with `CA:TRUE`, as `openssl req -x509` makes it.
pub(crate) struct Identity {
    pub(crate) pem: String,
    pub(crate) tls: ServerConfig,
}

impl Identity {
    /// For this machine's addresses, unless `change` says otherwise.
    pub(crate) fn new(change: impl FnOnce(&mut CertificateParams)) -> anyhow::Result<Self> {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned(), "0.0.0.0".to_owned()])?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let certificate = params.self_signed(&key)?;
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let tls = ServerConfig::builder_with_provider(chancery_tls::default_provider())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth();
        Ok(Self {
            tls: tls.with_single_cert(vec![certificate.der().clone()], key)?,
            pem: certificate.pem(),
        })
    }
}

/// What the server does after it has sent a response.
#[derive(Clone, Copy)]
pub(crate) enum Then {
    Close,
    /// Without TLS's `close_notify`.
    Drop,
    Wait,
    SendForever,
}

#[derive(Clone)]
pub(crate) struct Reply {
    pub(crate) delay: Duration,
    bytes: String,
    then: Then,
}

impl Reply {
    pub(crate) fn raw(bytes: impl Into<String>, then: Then) -> Self {
        let (delay, bytes) = (Duration::ZERO, bytes.into());
        Self { delay, bytes, then }
    }

    /// `status` may be followed by headers.
    pub(crate) fn new(status: &str, body: &str) -> Self {
        let length = body.len();
        let bytes = format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\n\r\n{body}");
        Self::raw(bytes, Then::Close)
    }
}

/// When each request arrived, and its head in lower case.
type Requests = Vec<(Instant, String)>;

pub(crate) struct Server {
    /// 0 for a Unix socket.
    pub(crate) port: u16,
    pub(crate) requests: watch::Receiver<Requests>,
    _serving: JoinSet<()>,
}

/// The replies in turn; the last one repeats.
struct Script(Vec<Reply>, watch::Sender<Requests>);

impl Server {
    pub(crate) async fn tcp(
        tls: Option<ServerConfig>,
        replies: Vec<Reply>,
    ) -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let port = listener.local_addr()?.port();
        let tls = tls.map(|tls| TlsAcceptor::from(Arc::new(tls)));
        Ok(Self::start(port, replies, |script| async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let (tls, script) = (tls.clone(), Arc::clone(&script));
                tokio::spawn(async move {
                    let mut first = [0];
                    stream.peek(&mut first).await?;
                    match tls {
                        Some(tls) => script.serve(tls.accept(stream).await?).await,
                        // The beginning of a TLS handshake, which nginx and Go answer in HTTP.
                        None if first == [0x16] => {
                            stream
                                .write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")
                                .await?;
                            stream.read_to_end(&mut Vec::new()).await.map(drop)
                        }
                        None => script.serve(stream).await,
                    }
                });
            }
        }))
    }

    pub(crate) fn unix(path: &Path, replies: Vec<Reply>) -> anyhow::Result<Self> {
        let listener = UnixListener::bind(path)?;
        Ok(Self::start(0, replies, |script| async move {
            while let Ok((stream, _)) = listener.accept().await {
                let script = Arc::clone(&script);
                tokio::spawn(async move { script.serve(stream).await });
            }
        }))
    }

    fn start<F: Future<Output = ()> + Send + 'static>(
        port: u16,
        replies: Vec<Reply>,
        accept: impl FnOnce(Arc<Script>) -> F,
    ) -> Self {
        let (sender, requests) = watch::channel(Vec::new());
        let mut serving = JoinSet::new();
        serving.spawn(accept(Arc::new(Script(replies, sender))));
        Self {
            port,
            requests,
            _serving: serving,
        }
    }
}

impl Script {
    async fn serve(&self, mut stream: impl AsyncRead + AsyncWrite + Unpin) -> std::io::Result<()> {
        let head = read_head(&mut stream).await?;
        let at = self.1.borrow().len().min(self.0.len() - 1);
        self.1.send_modify(|all| all.push((Instant::now(), head)));
        let reply = &self.0[at];
        tokio::time::sleep(reply.delay).await;
        stream.write_all(reply.bytes.as_bytes()).await?;
        stream.flush().await?;
        match reply.then {
            Then::Close => stream.shutdown().await,
            Then::Drop => Ok(()),
            Then::Wait => stream.read_to_end(&mut Vec::new()).await.map(drop),
            Then::SendForever => loop {
                stream.write_all(&[b' '; 16 << 10]).await?;
            },
        }
    }
}

/// A proxy that records the heads of its requests, and forwards them to this machine.
pub(crate) async fn proxy(listener: TcpListener, seen: Arc<Mutex<Vec<String>>>) {
    while let Ok((mut client, _)) = listener.accept().await {
        let seen = Arc::clone(&seen);
        tokio::spawn(async move {
            let head = read_head(&mut client).await?;
            seen.lock().expect("no panic").push(head.clone());
            let port = head.split("0.0.0.0:").nth(1).unwrap_or_default();
            let port = port.split([' ', '/']).next().unwrap_or_default();
            let mut server = TcpStream::connect(("127.0.0.1", port.parse()?)).await?;
            match head.starts_with("connect ") {
                true => client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?,
                false => server.write_all(head.as_bytes()).await?,
            }
            tokio::io::copy_bidirectional(&mut client, &mut server).await?;
            anyhow::Ok(())
        });
    }
}

async fn read_head(stream: &mut (impl AsyncRead + Unpin)) -> std::io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await?.to_ascii_lowercase().into());
    }
    Ok(head)
}
