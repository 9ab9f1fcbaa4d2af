//! Limits on connections, in total, per source and per host.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use chancery_identity::id::SpiffeId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::limits::Limits;
use super::scheduler::{Priority, Slot, SlotQueue};
use super::source::Source;
use super::usage::OpenConnection;

/// Counts connections in total and by source.
#[derive(Debug, Clone)]
pub(super) struct Admission {
    anonymous: Arc<Semaphore>,
    limits: Arc<Limits>,
    sources: Sources,
    hosts: Hosts,
}

type Hosts = Arc<Mutex<BTreeMap<SpiffeId, u32>>>;
type Sources = Arc<Mutex<BTreeMap<Source, Count>>>;

/// Connections of one source.
#[derive(Debug)]
struct Count {
    all: u32,
    /// How many of them are anonymous.
    anonymous: u32,
    handshake_slots: SlotQueue,
}

/// An admitted connection that is not yet counted for a source, because that may be in a PROXY
/// header. Counts until it is dropped.
#[derive(Debug)]
pub(super) struct UnknownSource {
    admission: Admission,
    total: OpenConnection,
}

/// An admitted connection. Counts until it is dropped.
#[derive(Debug)]
pub(super) struct AdmittedConnection {
    address: IpAddr,
    /// Set if it counts as anonymous.
    anonymous: Option<OwnedSemaphorePermit>,
    admission: Admission,
    handshake_slots: [Option<SlotQueue>; 2],
    _total: OpenConnection,
}

/// A connection of an attested agent that counts for its ID, and not for its source. Counts until
/// it is dropped.
#[derive(Debug)]
pub(super) struct HostConnection {
    id: SpiffeId,
    hosts: Hosts,
    _total: OpenConnection,
}

impl Admission {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            anonymous: Arc::new(Semaphore::new(limits.anonymous_max as usize)),
            limits: Arc::new(Limits::clone(limits)),
            sources: Arc::default(),
            hosts: Arc::default(),
        }
    }

    /// Admits a new connection; `None` if there are too many.
    pub(super) fn admit(&self) -> Option<UnknownSource> {
        let total = self.limits.usage.add(self.limits.connections_max)?;
        Some(UnknownSource {
            admission: self.clone(),
            total,
        })
    }

    /// Admits a connection of the agent `id`; `None` if that agent, or the port, has too many.
    pub(super) fn admit_host(&self, id: &SpiffeId) -> Option<HostConnection> {
        let mut hosts = chancery_base::lock(&self.hosts);
        let count = hosts.get(id).copied().unwrap_or(0);
        if count >= self.limits.connections_per_host_max {
            return None;
        }
        let total = self.limits.usage.add(self.limits.connections_max)?;
        hosts.insert(id.clone(), count + 1);
        Some(HostConnection {
            id: id.clone(),
            hosts: Arc::clone(&self.hosts),
            _total: total,
        })
    }

    /// Admits a connection from `source`.
    #[cfg(test)]
    fn admit_from(&self, source: IpAddr) -> Option<AdmittedConnection> {
        self.admit()?.count_for(source)
    }
}

impl UnknownSource {
    /// Counts the connection for the sources of `address`; `None` if one has too many.
    pub(super) fn count_for(self, address: IpAddr) -> Option<AdmittedConnection> {
        let Self { admission, total } = self;
        let (mut sources, limits) = (lock(&admission.sources), &admission.limits);
        let is_full = |source: Source| {
            let max = source.slots(limits.connections_per_source_max, limits.connections_max);
            sources.get(&source).map_or(0, |count| count.all) >= max
        };
        if Source::of(address).any(is_full) {
            return None;
        }
        let mut handshake_slots = [None, None];
        for (source, queue) in Source::of(address).zip(&mut handshake_slots) {
            let slots = source.slots(limits.handshakes_per_source_max, limits.handshakes_max);
            let count = sources.entry(source).or_insert_with(|| Count {
                all: 0,
                anonymous: 0,
                handshake_slots: SlotQueue::new(slots as usize),
            });
            count.all += 1;
            *queue = Some(count.handshake_slots.clone());
        }
        drop(sources);
        Some(AdmittedConnection {
            address,
            anonymous: None,
            admission,
            handshake_slots,
            _total: total,
        })
    }
}

impl AdmittedConnection {
    /// Counts the connection as anonymous as well; `None` if its source, or the port, has too many
    /// of those.
    pub(super) fn into_anonymous(mut self) -> Option<Self> {
        let permit = self.admission.anonymous.clone().try_acquire_owned().ok()?;
        let mut sources = lock(&self.admission.sources);
        let limits = &self.admission.limits;
        for source in Source::of(self.address) {
            if sources.get(&source)?.anonymous
                >= source.slots(limits.anonymous_per_source_max, limits.anonymous_max)
            {
                return None;
            }
        }
        for source in Source::of(self.address) {
            sources.get_mut(&source)?.anonymous += 1;
        }
        drop(sources);
        self.anonymous = Some(permit);
        Some(self)
    }

    /// Whether one of its sources has used more than half of its limit. Agents then count for their
    /// IDs, which leaves the other half to clients that are still in their handshake or anonymous.
    pub(super) fn is_source_busy(&self) -> bool {
        let sources = lock(&self.admission.sources);
        let limits = &self.admission.limits;
        Source::of(self.address).any(|source| {
            let max = source.slots(limits.connections_per_source_max, limits.connections_max);
            sources
                .get(&source)
                .is_some_and(|count| count.all > max / 2)
        })
    }

    /// Waits for a handshake slot of its address, and then for one of its subnet.
    pub(super) async fn handshake_slots(&self) -> [Option<Slot>; 2] {
        let mut slots = [None, None];
        for (queue, slot) in self.handshake_slots.iter().flatten().zip(&mut slots) {
            *slot = Some(queue.acquire(Priority::New).await);
        }
        slots
    }
}

fn lock(sources: &Mutex<BTreeMap<Source, Count>>) -> MutexGuard<'_, BTreeMap<Source, Count>> {
    sources.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Drop for HostConnection {
    fn drop(&mut self) {
        let mut hosts = chancery_base::lock(&self.hosts);
        match hosts.get_mut(&self.id) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                hosts.remove(&self.id);
            }
        }
    }
}

impl Drop for AdmittedConnection {
    fn drop(&mut self) {
        let mut sources = lock(&self.admission.sources);
        for source in Source::of(self.address) {
            let Some(count) = sources.get_mut(&source) else {
                continue;
            };
            count.all -= 1;
            count.anonymous -= u32::from(self.anonymous.is_some());
            if count.all == 0 {
                sources.remove(&source);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn limits(total: u32, per_source: u32) -> Limits {
        Limits {
            connections_max: total,
            connections_per_source_max: per_source,
            ..Limits::of_peers()
        }
    }

    fn ip(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    #[test]
    fn admit_above_limits_is_refused_until_one_is_dropped() {
        let admission = Admission::new(&limits(3, 2));
        let first = admission.admit_from(ip(1)).unwrap();
        let _second = admission.admit_from(ip(1)).unwrap();
        assert!(
            admission.admit_from(ip(1)).is_none(),
            "third from one source"
        );
        let _other = admission.admit_from(ip(2)).unwrap();
        assert!(admission.admit_from(ip(3)).is_none(), "fourth in total");
        drop(first);
        assert!(admission.admit_from(ip(1)).is_some());
    }

    #[test]
    fn count_for_refused_frees_the_total() {
        let admission = Admission::new(&limits(2, 1));
        let _one = admission.admit_from(ip(1)).unwrap();
        for _ in 0..10 {
            assert!(admission.admit_from(ip(1)).is_none());
        }
        assert!(admission.admit_from(ip(2)).is_some());
    }

    #[test]
    fn count_for_mapped_address_counts_as_ipv4() {
        let admission = Admission::new(&limits(9, 1));
        let _v4 = admission.admit_from(ip(1)).unwrap();
        let mapped = IpAddr::from([0, 0, 0, 0, 0, 0xffff, 0x0a00, 0x0001_u16]);
        assert!(admission.admit_from(mapped).is_none());
    }

    #[test]
    fn count_for_ipv6_limits_each_address_and_the_subnet() {
        let admission = Admission::new(&limits(9, 1));
        let of = |last| IpAddr::from([0x2001, 0xdb8, 0, 1, 0, 0, 0, last]);
        let _one = admission.admit_from(of(1)).unwrap();
        assert!(admission.admit_from(of(1)).is_none());
        let others = Vec::from_iter((2..20).filter_map(|last| admission.admit_from(of(last))));
        assert_eq!(others.len(), 5);
        let next = IpAddr::from([0x2001, 0xdb8, 0, 2, 0, 0, 0, 1]);
        assert!(admission.admit_from(next).is_some());
    }

    #[test]
    fn into_anonymous_above_source_limit_is_refused() {
        let admission = Admission::new(&Limits {
            anonymous_per_source_max: 1,
            ..limits(9, 3)
        });
        let admit = || admission.admit_from(ip(1)).unwrap();
        let first = admit().into_anonymous().unwrap();
        assert!(admit().into_anonymous().is_none(), "second from one source");
        // The refused one is not counted, and connections with certificates have their own limit.
        let (_second, _third) = (admit(), admit());
        let other = admission.admit_from(ip(2)).unwrap().into_anonymous();
        assert!(other.is_some());
        drop((first, other));
        assert!(admit().into_anonymous().is_some());
    }

    #[test]
    fn into_anonymous_above_total_limit_is_refused() {
        let admission = Admission::new(&Limits {
            anonymous_max: 2,
            ..limits(9, 3)
        });
        let anonymous = |last| admission.admit_from(ip(last)).unwrap().into_anonymous();
        let first = anonymous(1).unwrap();
        let _second = anonymous(2).unwrap();
        assert!(anonymous(3).is_none());
        assert!(
            admission.admit_from(ip(3)).is_some(),
            "members are not anonymous"
        );
        drop(first);
        assert!(anonymous(3).is_some());
    }

    #[test]
    fn handshake_slots_are_separate_per_source() {
        let admission = Admission::new(&Limits {
            handshakes_per_source_max: 1,
            ..limits(9, 3)
        });
        let of = |last| admission.admit_from(ip(last)).unwrap();
        let (first, second, other) = (of(1), of(1), of(2));
        let acquire = |connection: &AdmittedConnection| connection.handshake_slots().now_or_never();
        let held = acquire(&first).unwrap();
        assert!(acquire(&second).is_none());
        assert!(acquire(&other).is_some());
        drop(held);
        assert!(acquire(&second).is_some());
    }

    #[test]
    fn drop_last_connection_forgets_the_source() {
        let admission = Admission::new(&limits(9, 9));
        drop(admission.admit_from(ip(1)));
        drop(
            admission
                .admit_from(ip(1))
                .and_then(AdmittedConnection::into_anonymous),
        );
        assert!(admission.sources.lock().unwrap().is_empty());
    }

    #[test]
    fn admit_host_above_its_limit_is_refused_until_one_is_dropped() {
        let admission = Admission::new(&Limits {
            connections_per_host_max: 2,
            ..limits(3, 1)
        });
        let [a, b] = ["a", "b"].map(|name| {
            SpiffeId::parse(&format!("spiffe://example.org/spire/agent/{name}")).unwrap()
        });
        let first = admission.admit_host(&a).unwrap();
        let second = admission.admit_host(&a).unwrap();
        assert!(admission.admit_host(&a).is_none(), "third of one host");
        let other = admission.admit_host(&b).unwrap();
        assert!(admission.admit_host(&b).is_none(), "fourth in total");
        drop(first);
        assert!(admission.admit_host(&a).is_some());
        drop((second, other));
        assert!(admission.hosts.lock().unwrap().is_empty());
    }

    #[test]
    fn admit_without_source_counts_only_in_total() {
        let admission = Admission::new(&limits(2, 1));
        let first = admission.admit().unwrap();
        let second = admission.admit().unwrap();
        assert!(admission.admit().is_none(), "third in total");
        let _first = first.count_for(ip(1)).unwrap();
        assert!(second.count_for(ip(1)).is_none(), "second from one source");
        assert!(
            admission.admit_from(ip(2)).is_some(),
            "the refused one is not counted"
        );
    }

    #[test]
    fn handshake_slots_of_a_subnet_leave_some_to_others() {
        let admission = Admission::new(&Limits {
            handshakes_per_source_max: 1,
            handshakes_max: 4,
            ..limits(100, 3)
        });
        let connections = [1, 1, 2, 3, 4].map(|last| {
            admission
                .admit_from([0x2001, 0xdb8, 0, 0, 0, 0, 0, last].into())
                .unwrap()
        });
        let slots = connections
            .each_ref()
            .map(|connection| connection.handshake_slots().now_or_never());
        assert_eq!(
            slots.map(|slots| slots.is_some()),
            [true, false, true, true, false]
        );
    }
}
