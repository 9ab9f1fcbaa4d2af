//! Moves one entry from user to user, and waits each time until all workloads agree with it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::server::entry::v1 as api;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::types;
use tonic::Code;
use tonic::transport::Channel;

use super::judge::Grant;
use super::site::{Site, USERS};
use crate::faults::clients::{CALL_LIMIT, World, entries, is_stale};
use crate::faults::cluster::TRUST_DOMAIN;
use crate::faults::random::Random;
use crate::tls::connect_admin;

/// Time limit from an acknowledged change until it is at every workload, while a majority is healthy.
pub(super) const ARRIVES_WITHIN: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Changes the entry with the number `slot` until the round ends.
pub(super) async fn run(world: World, site: Arc<Site>, slot: usize, mut random: Random) {
    let (entry_id, prefix) = (
        format!("moving-{slot}"),
        site.id(&format!("/moving/{slot}/")),
    );
    let mut id = String::new();
    for version in (0..).take_while(|_| world.is_running()) {
        tokio::time::sleep(random.ms(20, 300)).await;
        let name = format!("v{}-{version}", world.round);
        // Otherwise only the DNS name distinguishes the two users' SVIDs.
        if version == 0 || random.below(4) > 0 {
            id = format!("{prefix}{name}");
        }
        let grant = Grant {
            uid: USERS[version % USERS.len()],
            id: id.clone(),
            dns_names: vec![format!("{name}.{TRUST_DOMAIN}")],
        };
        let entry = site.allow(&entry_id, &grant);
        let socket = &site.admin_sockets[random.below(site.admin_sockets.len())];
        let recreates = random.below(4) == 0;
        let written = async { write(connect_admin(socket).await?, entry.clone(), recreates).await };
        if !matches!(tokio::time::timeout(CALL_LIMIT, written).await, Ok(Ok(()))) {
            continue;
        }
        if let Err(difference) = arrival(&site, &prefix, &grant).await
            && !is_overwritten(&site, &entry).await
        {
            site.judge().violation(format!(
                "{ARRIVES_WITHIN:?} after the change to {grant:?}, {difference}"
            ));
        }
    }
}

pub(super) async fn write(
    channel: Channel,
    entry: types::Entry,
    recreates: bool,
) -> anyhow::Result<()> {
    let mut client = EntryClient::new(channel.clone());
    if recreates {
        let ids = vec![entry.id.clone()];
        client
            .batch_delete_entry(api::BatchDeleteEntryRequest { ids })
            .await?;
    } else {
        let request = api::BatchUpdateEntryRequest {
            entries: vec![entry.clone()],
            ..Default::default()
        };
        let results = client
            .batch_update_entry(request)
            .await?
            .into_inner()
            .results;
        if results.first().context("a result")?.entry.is_some() {
            return Ok(());
        }
    }
    let (status, _) = entries::create_one(channel, entry).await?;
    ensure!(status.code() == Code::Ok, "{status}");
    Ok(())
}

/// Waits until the grant's user has its identity, and the entry's earlier identities are gone.
async fn arrival(site: &Site, prefix: &str, grant: &Grant) -> Result<(), String> {
    let acknowledged = Instant::now();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let mut judge = site.judge();
        let took = judge.healthy_for(acknowledged);
        match judge.difference(prefix, grant) {
            None => {
                judge.record_change(took);
                return Ok(());
            }
            Some(difference) if took > ARRIVES_WITHIN => return Err(difference),
            Some(_) => {}
        }
    }
}

/// Whether an earlier write, whose outcome was unknown, has taken effect after that of `entry`.
async fn is_overwritten(site: &Site, entry: &types::Entry) -> bool {
    for socket in &site.admin_sockets {
        let read = async {
            let request = api::GetEntryRequest {
                id: entry.id.clone(),
                output_mask: None,
            };
            match EntryClient::new(connect_admin(socket).await.ok()?)
                .get_entry(request)
                .await
            {
                Ok(now) => {
                    Some(!is_stale(now.metadata()) && now.get_ref().dns_names != entry.dns_names)
                }
                Err(status) => {
                    Some(!is_stale(status.metadata()) && status.code() == Code::NotFound)
                }
            }
        };
        if tokio::time::timeout(CALL_LIMIT, read).await == Ok(Some(true)) {
            return true;
        }
    }
    false
}
