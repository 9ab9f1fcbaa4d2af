//! Measures building the response to an agent's sync from its registration entries.
//!
//! `floor` only encodes the finished message:
//!
//! ```text
//! cargo bench -p chancery-spire-services --bench sync
//! ```

// A benchmark that cannot be set up has no result.
#![allow(clippy::unwrap_used, missing_docs)]

use std::sync::Arc;
use std::time::Duration;

use chancery_identity::id::TrustDomain;
use chancery_raft_store::model::{Entry, Selector};
use chancery_spire_services::entry::sync::Snapshot;
use criterion::{BenchmarkId, Criterion, criterion_group, criterion_main};
use prost::Message as _;

/// An entry as a Kubernetes controller creates it for a service account.
fn entry(number: usize) -> Entry {
    let selector = |value: String| Selector {
        kind: "k8s".into(),
        value,
    };
    Entry {
        id: format!("{number:08x}-3f6a-4b6f-8a51-0d9f5f0e7c21").into(),
        spiffe_path: format!("/ns/team/sa/service-{number}").into(),
        parent_path: "/spire/agent/k8s_psat/production/7c1e4b0e-9d59-2f0c-6a3b-11d4b3c2a190".into(),
        selectors: vec![
            selector("ns:team".into()),
            selector(format!("sa:service-{number}")),
        ]
        .into(),
        created_at: 1_767_225_600,
        ..Entry::default()
    }
}

fn answer(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("sync_answer");
    group.measurement_time(Duration::from_secs(2));
    let count = 100;
    let entries = (0..count).map(entry);
    let snapshot = Snapshot {
        trust_domain: TrustDomain::parse("example.org").unwrap(),
        entries: entries.map(Arc::new).collect(),
        mask: None,
        details: None,
        server_time: None,
    };
    group.bench_function(BenchmarkId::new("encoded", count), |bencher| {
        bencher.iter(|| snapshot.whole().unwrap().encode_to_vec());
    });
    let message = snapshot.whole().unwrap();
    group.bench_function(BenchmarkId::new("floor", count), |bencher| {
        bencher.iter(|| message.encode_to_vec());
    });
    group.finish();
}

criterion_group!(benches, answer);
criterion_main!(benches);
