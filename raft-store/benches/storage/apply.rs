//! Measures how applying a command depends on the size of the state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chancery_raft_store::Command;
use chancery_raft_store::codec::{decode_proposal, encode_proposal};
use chancery_raft_store::command::DeleteEntries;
use chancery_raft_store::model::Entry;
use criterion::{BenchmarkId, Criterion};
use openraft::EntryPayload;

use crate::world::{Late, create, entry, log_entry};

/// Encoded proposals that create one in a thousand of the existing entries again.
fn proposals(count: usize) -> Vec<Vec<u8>> {
    let created = (0..count).step_by(count / 1000);
    let log_entries = created.map(|number| log_entry(1, create(number..number + 1)));
    let proposals = log_entries.filter_map(|log_entry| match log_entry.payload {
        EntryPayload::Normal(proposal) => Some(encode_proposal(&proposal)),
        _ => None,
    });
    proposals.collect()
}

/// Creates an entry in a state with `count` entries.
pub(crate) fn creation(criterion: &mut Criterion, world: &mut Late) {
    let count = world.entries();
    let mut group = criterion.benchmark_group("entry_apply");
    group
        .sample_size(20)
        .measurement_time(Duration::from_secs(2))
        .warm_up_time(Duration::from_millis(500));
    group.bench_function(BenchmarkId::new("created", count), |bencher| {
        let world = world.get();
        bencher.iter_custom(|iterations| {
            let mut taken = Duration::ZERO;
            for _ in 0..iterations {
                let created = log_entry(world.index(), create(count..count + 1));
                let started = Instant::now();
                world.apply_all(vec![created]);
                taken += started.elapsed();
                let ids = vec![entry(count).id.into()];
                let deleted = Command::DeleteEntries(DeleteEntries { ids });
                let deleted = log_entry(world.index(), deleted);
                world.apply_all(vec![deleted]);
            }
            taken
        });
    });

    let mut map = None;
    let proposals = proposals(count);
    let mut next = proposals.iter().cycle();
    group.bench_function(BenchmarkId::new("floor", count), |bencher| {
        let map: &mut BTreeMap<String, Arc<Entry>> = map.get_or_insert_with(|| {
            let directory = world.get().registry.read();
            let entries = directory.entries_after(0);
            entries
                .map(|entry| (entry.id.to_string(), Arc::clone(entry)))
                .collect()
        });
        bencher.iter(|| {
            let proposal = decode_proposal(next.next().unwrap()).unwrap();
            let Some(Command::CreateEntries(created)) = proposal.command else {
                unreachable!("only creations were encoded")
            };
            for entry in created.entries {
                map.insert(entry.id.to_string(), Arc::new(entry));
            }
        });
    });
    group.finish();
}
