//! Agents receive their own changes from any node that they watch.

mod push;

use anyhow::{Context as _, ensure};
use chancery_api::chancery::watch::v1::watch_client::WatchClient;
use chancery_api::chancery::watch::v1::{SubscribeRequest, Update};
use chancery_api::spire::api::server::entry::v1::BatchCreateEntryRequest;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::types;
use chancery_tests::agent::Agent;
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, text};
use chancery_tests::tls::connect_admin;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

/// A stream of updates, with the sender by which the agent reports what it has.
struct Watcher {
    says: mpsc::Sender<SubscribeRequest>,
    updates: Streaming<Update>,
}

impl Watcher {
    /// Opens a stream at a node with the agent's current position.
    async fn open(agent: &Agent, node: &Node, has: SubscribeRequest) -> anyhow::Result<Self> {
        let (says, said) = mpsc::channel(4);
        says.send(has).await?;
        let mut client = WatchClient::new(agent.connect(&node.api).await?);
        let updates = client.subscribe(ReceiverStream::new(said)).await?;
        let updates = updates.into_inner();
        Ok(Self { says, updates })
    }

    async fn message(&mut self) -> anyhow::Result<Result<Update, Status>> {
        let update = tokio::time::timeout(LIMIT, self.updates.message()).await;
        match update.context("no update in time")? {
            Ok(update) => Ok(Ok(update.context("the stream ended without a status")?)),
            Err(status) => Ok(Err(status)),
        }
    }

    async fn next(&mut self) -> anyhow::Result<Update> {
        Ok(self.message().await??)
    }

    async fn has(&self, update: &Update) -> anyhow::Result<()> {
        Ok(self.says.send(position(update)).await?)
    }
}

fn position(update: &Update) -> SubscribeRequest {
    SubscribeRequest {
        feed_index: update.feed_index,
        holds: update.holds.clone(),
        ..SubscribeRequest::default()
    }
}

fn ids(update: &Update) -> Vec<&str> {
    update
        .entries
        .iter()
        .map(|entry| entry.id.as_str())
        .collect()
}

async fn agent(cluster: &Cluster, node: &Node) -> anyhow::Result<Agent> {
    let token = cluster.token(node).await?;
    Agent::attest(&node.api, &cluster.trust()?, &token, None).await
}

fn entry(cluster: &Cluster, parent: &str, id: &str) -> types::Entry {
    types::Entry {
        id: id.into(),
        ..cluster.entry(parent, &format!("/{id}"))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_sends_only_own_changes() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        keys: "memory",
        ..Options::default()
    })?;
    let [first, second, third] = [0, 1, 2].map(|n| &cluster.nodes()[n]);
    let agent = agent(&cluster, first).await?;
    let mine = agent.path().to_owned();
    cluster
        .create(
            first,
            vec![entry(&cluster, &mine, "a"), entry(&cluster, "/other", "x")],
        )
        .await?;

    let mut watcher = Watcher::open(&agent, second, SubscribeRequest::default()).await?;
    let all = watcher.next().await?;
    ensure!(all.anew && ids(&all) == ["a"], "{all:?}");
    ensure!(all.bundles.len() == 1 && all.nodes.len() == 3, "{all:?}");
    watcher.has(&all).await?;

    // Written at another node, under one of the agent's entries; the agent does not receive other
    // agents' entries.
    cluster
        .create(third, vec![entry(&cluster, "/other", "y")])
        .await?;
    cluster
        .create(third, vec![entry(&cluster, "/a", "b")])
        .await?;
    let changes = watcher.next().await?;
    ensure!(!changes.anew && ids(&changes) == ["b"], "{changes:?}");
    ensure!(changes.bundles.is_empty() && changes.removed_entries.is_empty());

    // Another node continues from the same position: it does not repeat unchanged entries.
    let mut elsewhere = Watcher::open(&agent, third, position(&changes)).await?;
    let same = elsewhere.next().await?;
    ensure!(
        !same.anew && same.entries.is_empty() && same.bundles.is_empty(),
        "{same:?}"
    );

    // Without its parent entry the child no longer belongs to the agent, though it was not deleted.
    let deleted = cluster.cli(first, &["entry", "delete", "-entryID", "a"])?;
    ensure!(deleted.status.success(), "{}", text(&deleted));
    for watcher in [&mut watcher, &mut elsewhere] {
        let gone = watcher.next().await?;
        ensure!(gone.removed_entries == ["a", "b"], "{gone:?}");
    }

    // An agent with an outdated position receives everything.
    let mut late = Watcher::open(&agent, first, position(&changes)).await?;
    let all = late.next().await?;
    ensure!(all.anew && all.entries.is_empty(), "{all:?}");

    // A position that is ahead of the confirmed log is from a state that the cluster has lost.
    let ahead = SubscribeRequest {
        feed_index: all.feed_index + 1_000_000,
        ..position(&all)
    };
    let again = Watcher::open(&agent, second, ahead).await?.next().await?;
    ensure!(again.anew && again.bundles.len() == 1, "{again:?}");

    // A ban closes the streams with an error that makes the agent drop nothing; the next request
    // receives the ban itself.
    let banned = cluster.cli(second, &["agent", "ban", "-spiffeID", &agent.svid.id])?;
    ensure!(banned.status.success(), "{}", text(&banned));
    let status = late
        .message()
        .await?
        .err()
        .context("the stream is still open")?;
    ensure!(
        status.code() == Code::Unavailable && status.details().is_empty(),
        "{status:?}"
    );
    let refused = Watcher::open(&agent, third, SubscribeRequest::default()).await;
    let refused = refused.err().context("a banned agent watches")?;
    let refused = refused.downcast_ref::<Status>().context("a status")?;
    ensure!(refused.code() == Code::PermissionDenied && !refused.details().is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entry_create_with_wait_returns_after_agents_sync() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        keys: "memory",
        ..Options::default()
    })?;
    let [first, second] = [0, 1].map(|n| &cluster.nodes()[n]);
    let agent = agent(&cluster, first).await?;
    let mine = agent.path().to_owned();
    let mut watcher = Watcher::open(&agent, second, SubscribeRequest::default()).await?;
    let all = watcher.next().await?;
    watcher.has(&all).await?;

    let create = async |id: &str, wait: &str| -> anyhow::Result<(String, String)> {
        let mut request = tonic::Request::new(BatchCreateEntryRequest {
            entries: vec![entry(&cluster, &mine, id)],
            output_mask: None,
        });
        let metadata = request.metadata_mut();
        metadata.insert("chancery-wait-agents", wait.parse()?);
        let mut client = EntryClient::new(connect_admin(&first.admin_socket).await?);
        let answer = client.batch_create_entry(request).await?;
        let value = |name: &str| {
            let value = answer.metadata().get(name);
            anyhow::Ok(value.context("no trailer")?.to_str()?.to_owned())
        };
        Ok((
            value("chancery-agents-watching")?,
            value("chancery-agents-have")?,
        ))
    };
    // The agent watches another node than the one that creates the entry, and reports nothing.
    ensure!(create("silent", "300ms").await? == ("1".into(), "0".into()));
    let changes = watcher.next().await?;
    ensure!(ids(&changes) == ["silent"]);
    watcher.has(&changes).await?;
    let (created, taken) = tokio::join!(create("heard", "30s"), async {
        let changes = watcher.next().await?;
        watcher.has(&changes).await
    });
    taken?;
    ensure!(created? == ("1".into(), "1".into()));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_reaches_more_streams_than_a_node_wakes_at_once() -> anyhow::Result<()> {
    const WEB: &str = "spiffe://example.org/web";
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })?;
    let node = &cluster.nodes()[0];
    let mut watchers = Vec::new();
    for number in 0..33 {
        let agent = agent(&cluster, node).await?;
        if number == 0 {
            let web = entry(&cluster, agent.path(), "web");
            cluster.create(node, vec![web]).await?;
        }
        for _ in 0..2 {
            let first = SubscribeRequest {
                accepts_locks: true,
                ..SubscribeRequest::default()
            };
            let mut watcher = Watcher::open(&agent, node, first).await?;
            ensure!(watcher.next().await?.anew);
            watchers.push(watcher);
        }
    }
    let locked = cluster.cli(node, &["lock", "-spiffeID", WEB, "-reason", "stolen"])?;
    ensure!(locked.status.success(), "{}", text(&locked));
    for (number, watcher) in watchers.iter_mut().enumerate() {
        let update = watcher.next().await?;
        let refused = update.refused_ids.context("the update has no locks")?;
        ensure!(refused.issued_before.get(WEB) == Some(&i64::MAX));
        ensure!(update.removed_entries.len() == usize::from(number < 2));
    }
    Ok(())
}
