//! Finds out that the node of a stream hangs, and finds another one.
//!
//! A silent node may only be slow. So the agent keeps its stream until another connection works. Otherwise an
//! overloaded cluster would lose all its connections, and their handshakes would overload it further.

use std::time::Duration;

use chancery_api::chancery::region::v1::GetRegionRequest;
use chancery_api::chancery::region::v1::region_client::RegionClient;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic::transport::Channel;

use crate::servers::{Address, SILENCE_MAX, Servers, is_from_server};

/// A node that sends no heartbeats, as in release 0.5.0, is called after this much silence.
const CHECK_AFTER: Duration = Duration::from_secs(5);
/// The pause after no other node has answered.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);
/// A healthy node answers on a new connection within this time.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Resolves to a node that answers, after the one at `address` has become silent. `heard` changes whenever bytes of
/// the stream arrive, and is true after the first heartbeat. `call` makes a small call.
pub(super) async fn replacement<F>(
    servers: &Servers,
    address: Address,
    channel: Channel,
    mut heard: watch::Receiver<bool>,
    call: impl Fn(Channel) -> F,
) -> Address
where
    F: Future<Output = Result<(), Status>>,
{
    let mut overloaded_until = Instant::now();
    loop {
        let (began, has_heartbeats) = (Instant::now(), *heard.borrow_and_update());
        // The calls are boxed, because they are large and rare.
        let is_answered = async {
            sleep(CHECK_AFTER).await;
            let answer = Box::pin(call(channel.clone())).await;
            answer.map_or_else(|status| is_from_server(&status), |()| true)
        };
        let search = async {
            sleep(SILENCE_MAX).await;
            // Also drops the connection, because a load balancer can choose another node only for a new one.
            servers.avoid(&address);
            loop {
                match Box::pin(servers.open(&call)).await {
                    Ok(((), other)) => return other,
                    Err(_) => sleep(SEARCH_PAUSE).await,
                }
            }
        };
        tokio::select! {
            biased;
            Ok(()) = heard.changed() => {}
            true = is_answered, if !has_heartbeats => {}
            other = search, if overloaded_until <= began => return other,
        }
        // All nodes are slow, and a handshake for each late heartbeat would make them slower. So only the
        // connection's pings limit the wait for the next one.
        if began.elapsed() > SILENCE_MAX + ANSWER_MAX {
            overloaded_until = Instant::now() + ANSWER_MAX;
        }
    }
}

/// The cheapest call that a node answers.
pub(super) async fn get_region(channel: Channel) -> Result<(), Status> {
    let mut client = RegionClient::new(channel);
    let answer = client.get_region(GetRegionRequest::default()).await;
    answer.map(drop)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::net::SocketAddr;
    use std::pin::pin;

    use tokio::time::timeout;
    use tonic::transport::Endpoint;

    use super::*;
    use crate::proxy::Proxy;

    const NODES: [&str; 2] = ["127.0.0.1:1", "127.0.0.2:1"];
    const MOMENT: Duration = Duration::from_millis(10);

    /// The nodes, and how they treat calls.
    struct Nodes {
        servers: Servers,
        answer: Cell<bool>,
        calls: Cell<u32>,
    }

    fn address(at: usize) -> Address {
        NODES[at].parse::<SocketAddr>().expect("an address").into()
    }

    impl Nodes {
        fn new(count: usize) -> Self {
            let names = NODES.iter().take(count).map(ToString::to_string).collect();
            Self {
                servers: Servers::new(names, None, Proxy::default()).expect("is configured"),
                answer: Cell::new(true),
                calls: Cell::new(0),
            }
        }

        async fn replacement(&self, heard: watch::Receiver<bool>) -> Address {
            let channel = Endpoint::from_static("http://server").connect_lazy();
            let call = |_| async {
                self.calls.set(self.calls.get() + 1);
                match self.answer.get() {
                    true => Ok(()),
                    false => std::future::pending().await,
                }
            };
            replacement(&self.servers, address(0), channel, heard, call).await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn replacement_is_sought_only_after_the_heartbeats_have_stopped() {
        // With one address, a load balancer chooses the node.
        for count in [1, 2] {
            let (nodes, heard) = (Nodes::new(count), watch::Sender::new(true));
            let mut other = pin!(nodes.replacement(heard.subscribe()));
            for _ in 0..3 {
                let almost = SILENCE_MAX.saturating_sub(MOMENT);
                assert!(timeout(almost, &mut other).await.is_err());
                heard.send_replace(true);
            }
            assert_eq!(nodes.calls.get(), 0);
            let began = Instant::now();
            assert_eq!(other.await, address(count - 1));
            assert_eq!((began.elapsed(), nodes.calls.get()), (SILENCE_MAX, 1));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_node_is_kept_if_its_heartbeat_comes_before_another_node_answers() {
        let (nodes, heard) = (Nodes::new(2), watch::Sender::new(true));
        let mut other = pin!(nodes.replacement(heard.subscribe()));
        nodes.answer.set(false);
        assert!(timeout(SILENCE_MAX + MOMENT, &mut other).await.is_err());
        assert_eq!(nodes.calls.get(), 1);
        heard.send_replace(true);
        nodes.answer.set(true);
        let almost = SILENCE_MAX.saturating_sub(MOMENT);
        assert!(timeout(almost, &mut other).await.is_err());
        assert_eq!(nodes.calls.get(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn search_is_not_repeated_while_all_nodes_are_slow() {
        let (nodes, heard) = (Nodes::new(1), watch::Sender::new(true));
        let mut other = pin!(nodes.replacement(heard.subscribe()));
        nodes.answer.set(false);
        let late = SILENCE_MAX + 2 * ANSWER_MAX;
        for gap in [late, late, late, CHECK_AFTER] {
            assert!(timeout(gap, &mut other).await.is_err());
            heard.send_replace(true);
        }
        assert_eq!(nodes.calls.get(), 1);
        nodes.answer.set(true);
        assert_eq!(timeout(SILENCE_MAX + MOMENT, other).await, Ok(address(0)));
    }

    #[tokio::test(start_paused = true)]
    async fn node_without_heartbeats_is_kept_while_it_answers_calls() {
        let (nodes, heard) = (Nodes::new(2), watch::Sender::new(false));
        let mut other = pin!(nodes.replacement(heard.subscribe()));
        assert!(timeout(CHECK_AFTER * 4 + MOMENT, &mut other).await.is_err());
        assert_eq!(nodes.calls.get(), 4);
        nodes.answer.set(false);
        assert!(timeout(CHECK_AFTER, &mut other).await.is_err());
        nodes.answer.set(true);
        let other = timeout(SILENCE_MAX.saturating_sub(CHECK_AFTER), other).await;
        assert_eq!(other, Ok(address(1)));
    }
}
