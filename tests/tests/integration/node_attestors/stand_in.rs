//! A web server on loopback that stands in for a cloud.

use std::sync::Arc;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// Receives the whole request as text. Returns the page, or `None` for the status 400.
type Pages = dyn Fn(&str) -> Option<String> + Send + Sync;

/// Stops when it is dropped.
pub(super) struct StandIn {
    /// `127.0.0.1:PORT`.
    pub(super) address: String,
    _serving: JoinSet<()>,
}

impl StandIn {
    pub(super) async fn start(
        pages: impl Fn(&str) -> Option<String> + Send + Sync + 'static,
    ) -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let (pages, mut serving): (Arc<Pages>, _) = (Arc::new(pages), JoinSet::new());
        serving.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(answer(stream, Arc::clone(&pages)));
            }
        });
        Ok(Self {
            address,
            _serving: serving,
        })
    }
}

async fn answer(stream: TcpStream, pages: Arc<Pages>) -> anyhow::Result<()> {
    let (mut stream, mut request) = (BufReader::new(stream), String::new());
    while !request.ends_with("\r\n\r\n") && stream.read_line(&mut request).await? > 0 {}
    let length = request
        .lines()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    (&mut stream)
        .take(length.unwrap_or(0))
        .read_to_string(&mut request)
        .await?;
    let page = tokio::task::spawn_blocking(move || pages(&request)).await?;
    let (status, page) = page.map_or((400, String::new()), |page| (200, page));
    let response = format!(
        "HTTP/1.1 {status} -\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{page}",
        page.len()
    );
    Ok(stream.write_all(response.as_bytes()).await?)
}
