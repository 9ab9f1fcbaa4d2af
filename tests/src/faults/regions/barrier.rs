//! What the read barrier costs an agent that does not say which state it has seen. The caller is next to
//! each node, so only the links between the nodes have a delay.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use chancery_api::spire::api::server::svid::v1::NewJwtsvidRequest;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_client::seen;
use tonic::Request;
use tonic::transport::Channel;

use super::wan::Link;
use super::world::{VOTERS, World};
use super::{APART_MS, Say};
use crate::agent::Agent;
use crate::faults::clients::entries::{create_one, entry};
use crate::faults::cluster::TRUST_DOMAIN;
use crate::tls::{Trust, connect_admin};

/// Length of each measurement.
const PERIOD: Duration = Duration::from_secs(3);

pub(super) async fn run(world: World, say: Say<'_>) -> anyhow::Result<()> {
    let trust = Trust::from_pem(TRUST_DOMAIN, &world.cli(&["bundle", "show"])?)?;
    let output = world.cli(&["token", "generate"])?;
    let token = output.split_whitespace().nth(1).context("a token")?;
    let agent = Agent::attest(&world.nodes[0].api(), &trust, token, None).await?;
    let admin = connect_admin(&world.nodes[0].admin_socket()).await?;
    let (status, created) = create_one(admin, entry(agent.path(), "/workload")).await?;
    let message = NewJwtsvidRequest {
        entry_id: created.context(status)?.id,
        audience: vec!["barrier".into()],
    };
    for round_trip_ms in [0, APART_MS] {
        world.wan.set(Link::of(round_trip_ms));
        let leader = world.settled().await?;
        for (role, host) in [("leader", leader), ("follower", (leader + 1) % VOTERS)] {
            let channel = agent.connect(&world.nodes[host].api()).await?;
            for callers in [1, 64] {
                let with_index = measure(&channel, &message, 1, callers).await?;
                let with_barrier = measure(&channel, &message, 0, callers).await?;
                say(&format!(
                    "{round_trip_ms} ms, {role}, {callers} callers: with an index {with_index}; with a barrier {with_barrier}"
                ));
            }
        }
    }
    Ok(())
}

async fn measure(
    channel: &Channel,
    message: &NewJwtsvidRequest,
    seen: u64,
    callers: usize,
) -> anyhow::Result<String> {
    let began = Instant::now();
    let caller = |_| async {
        let (mut client, mut times) = (SvidClient::new(channel.clone()), Vec::new());
        while began.elapsed() < PERIOD {
            let sent = Instant::now();
            client
                .new_jwtsvid(seen::with_index(Request::new(message.clone()), seen))
                .await?;
            times.push(sent.elapsed());
        }
        anyhow::Ok(times)
    };
    let mut times = futures::future::try_join_all((0..callers).map(caller))
        .await?
        .concat();
    let rate = times.len() as f64 / began.elapsed().as_secs_f64();
    times.sort_unstable();
    let median = times.get(times.len() / 2).context("a call")?;
    Ok(format!("median {median:.1?}, {rate:.0} a second"))
}
