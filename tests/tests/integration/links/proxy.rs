//! A TCP proxy that delays bytes and limits their rate.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// Properties of a link.
#[derive(Clone, Copy, Default)]
pub(super) struct Shape {
    /// In each direction.
    pub(super) delay: Duration,
    /// Bytes a second towards the node, for all connections together.
    pub(super) rate: Option<u32>,
}

/// Forwards connections until it is dropped.
pub(super) struct Proxy {
    shape: watch::Sender<Shape>,
    _task: JoinSet<()>,
}

impl Proxy {
    pub(super) async fn start(listen: &str, to: String, shape: Shape) -> anyhow::Result<Self> {
        let listener = TcpListener::bind(listen).await?;
        let (shape, current) = watch::channel(shape);
        let mut task = JoinSet::new();
        task.spawn(async move {
            let wire = std::sync::Arc::new(Mutex::new(()));
            let mut connections = JoinSet::new();
            while let Ok((caller, _)) = listener.accept().await {
                let Ok(node) = TcpStream::connect(&to).await else {
                    continue;
                };
                let _ = (caller.set_nodelay(true), node.set_nodelay(true));
                let (caller, node) = (caller.into_split(), node.into_split());
                let (shape, wire) = (current.clone(), wire.clone());
                connections.spawn(async move {
                    tokio::join!(
                        carry(caller.0, node.1, &shape, Some(&wire)),
                        carry(node.0, caller.1, &shape, None)
                    );
                });
            }
        });
        Ok(Self { shape, _task: task })
    }

    pub(super) fn set(&self, shape: Shape) {
        self.shape.send_replace(shape);
    }
}

/// Carries one direction. With a `wire`, bytes occupy it for as long as the rate requires.
async fn carry(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    shape: &watch::Receiver<Shape>,
    wire: Option<&Mutex<()>>,
) {
    let (sender, mut under_way) = mpsc::channel(64);
    let read = async move {
        let mut buffer = [0; 8_192];
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            let Shape { delay, rate } = *shape.borrow();
            if let Some((wire, rate)) = wire.zip(rate) {
                let _busy = wire.lock().await;
                tokio::time::sleep(Duration::from_secs(count as u64) / rate).await;
            }
            let bytes = (Instant::now() + delay, buffer[..count].to_vec());
            if sender.send(bytes).await.is_err() {
                return;
            }
        }
    };
    let write = async move {
        while let Some((arrival, bytes)) = under_way.recv().await {
            sleep_until(arrival).await;
            if to.write_all(&bytes).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(read, write);
}
