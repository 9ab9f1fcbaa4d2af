//! Links between regions, in user space like [the shaper](crate::faults::shaper).
//!
//! Each host routes its packets for other regions to a TUN device. Each pair of regions has one
//! queue in each direction. Packets within a region, and those of the harness, use the bridge.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tun_rs::AsyncDevice;

use crate::faults::lab::Network;
use crate::faults::random::Random;
use crate::faults::shaper::{PACKET_BYTES_MAX, destination, make_device, route};

/// Most packets under way in one direction; more are dropped.
const UNDER_WAY_MAX: usize = 4_096;
/// A packet that would wait longer for a busy link is dropped, as by a router with a full buffer.
const BUFFER: Duration = Duration::from_millis(100);

/// The properties of every link between two regions.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Link {
    pub(super) round_trip_ms: u64,
    /// Lost packets per hundred, in each direction.
    pub(super) loss_percent: usize,
    /// Kbit/s in each direction; `None` is unlimited.
    pub(super) kbit: Option<u32>,
}

impl Link {
    /// A link that only delays.
    pub(super) fn of(round_trip_ms: u64) -> Self {
        Self {
            round_trip_ms,
            ..Self::default()
        }
    }
}

/// From one region to another.
type Direction = (char, char);
/// A packet, its time of arrival and the receiving host.
type Delivery = (Instant, usize, Vec<u8>);

#[derive(Default)]
struct State {
    link: Link,
    cut_off: BTreeSet<char>,
    /// Until when each link is busy with earlier packets.
    busy_until: BTreeMap<Direction, Instant>,
    bytes: BTreeMap<Direction, usize>,
}

impl State {
    /// When a packet arrives; `None` if it is lost.
    fn send(&mut self, way: Direction, bytes: usize, random: &mut Random) -> Option<Instant> {
        let is_cut = self.cut_off.contains(&way.0) || self.cut_off.contains(&way.1);
        if is_cut || random.below(100) < self.link.loss_percent {
            return None;
        }
        let now = Instant::now();
        let busy_until = self.busy_until.entry(way).or_insert(now);
        if *busy_until > now + BUFFER {
            return None;
        }
        let at_one_kbit = Duration::from_millis(8 * bytes as u64);
        let takes = self.link.kbit.map(|kbit| at_one_kbit / kbit);
        *busy_until = now.max(*busy_until) + takes.unwrap_or_default();
        *self.bytes.entry(way).or_default() += bytes;
        Some(*busy_until + Duration::from_millis(self.link.round_trip_ms) / 2)
    }
}

/// Hosts in regions, and the links between them.
pub(super) struct Wan {
    state: Arc<Mutex<State>>,
    _tasks: JoinSet<()>,
    _network: Network,
}

impl Wan {
    /// Creates a host in each of `regions`. The links have no delay yet.
    pub(super) fn new(regions: &'static [char]) -> anyhow::Result<Self> {
        let network = Network::new(regions.len())?;
        let devices: anyhow::Result<Vec<_>> = (0..regions.len()).map(make_device).collect();
        let (devices, state) = (Arc::new(devices?), Arc::default());
        let (mut tasks, mut queues) = (JoinSet::new(), BTreeMap::new());
        for (from, here) in regions.iter().enumerate() {
            for (to, there) in regions.iter().enumerate().filter(|(_, r)| *r != here) {
                route(from, to)?;
                queues.entry((*here, *there)).or_insert_with(|| {
                    let (queue, under_way) = mpsc::channel(UNDER_WAY_MAX);
                    tasks.spawn(deliver(under_way, Arc::clone(&devices)));
                    queue
                });
            }
        }
        for host in 0..regions.len() {
            let (devices, state) = (Arc::clone(&devices), Arc::clone(&state));
            tasks.spawn(read(host, regions, devices, state, queues.clone()));
        }
        Ok(Self {
            state,
            _tasks: tasks,
            _network: network,
        })
    }

    pub(super) fn set(&self, link: Link) {
        lock(&self.state).link = link;
    }

    /// Drops every packet between `region` and the others.
    pub(super) fn cut_off(&self, region: char) {
        lock(&self.state).cut_off.insert(region);
    }

    pub(super) fn heal(&self) {
        lock(&self.state).cut_off.clear();
    }

    /// Bytes so far in the busier direction between two regions, with the headers of TCP and IP.
    pub(super) fn bytes(&self, one: char, other: char) -> usize {
        let state = lock(&self.state);
        let of = |way| state.bytes.get(&way).copied().unwrap_or(0);
        of((one, other)).max(of((other, one)))
    }
}

/// Puts the packets of a host into the queues of their links.
async fn read(
    host: usize,
    regions: &[char],
    devices: Arc<Vec<AsyncDevice>>,
    state: Arc<Mutex<State>>,
    queues: BTreeMap<Direction, mpsc::Sender<Delivery>>,
) {
    let mut random = Random::new(1, host as u64);
    let mut buffer = vec![0; PACKET_BYTES_MAX];
    while let Ok(bytes) = devices[host].recv(&mut buffer).await {
        let address = destination(&buffer[..bytes]);
        let Some(to) = (0..regions.len()).find(|to| Some(Network::address(*to)) == address) else {
            continue;
        };
        let way = (regions[host], regions[to]);
        let arrival = lock(&state).send(way, bytes, &mut random);
        if let Some((arrival, queue)) = arrival.zip(queues.get(&way)) {
            // A full queue loses packets.
            let _ = queue.try_send((arrival, to, buffer[..bytes].to_vec()));
        }
    }
}

async fn deliver(mut under_way: mpsc::Receiver<Delivery>, devices: Arc<Vec<AsyncDevice>>) {
    while let Some((arrival, to, packet)) = under_way.recv().await {
        if arrival > Instant::now() {
            sleep_until(arrival).await;
        }
        // A full device loses packets.
        let _ = devices[to].send(&packet).await;
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
