//! Calls to a simulated node, on a paused clock.

use std::sync::Arc;

use futures::future::join_all;
use tonic::Code;

use super::*;

const SIGNATURE: Duration = Duration::from_millis(10);
const LONG: Duration = Duration::from_secs(60);

/// A node with a known signing rate, and a log of its signatures.
struct Node {
    slots: Slots,
    signed: Mutex<Vec<(&'static str, Instant)>>,
}

impl Node {
    fn new(slots: u32, waiting_max: usize) -> Self {
        let signed = Mutex::default();
        let slots = Slots::new(slots, waiting_max);
        for _ in 0..6_000 {
            slots.rate.measured(SIGNATURE, slots.capacity);
        }
        Self { slots, signed }
    }

    /// A call for `count` SVIDs, each of which takes [`SIGNATURE`].
    async fn call(&self, class: Class, count: usize, patience: Duration) -> Result<(), Status> {
        self.call_in(Lane::default(), class, count, patience).await
    }

    async fn call_in(
        &self,
        lane: Lane,
        class: Class,
        count: usize,
        patience: Duration,
    ) -> Result<(), Status> {
        let admission = self
            .slots
            .admit_in(lane, class, count, CallDeadline::in_time(patience))?;
        let svids = (0..count).map(|_| async {
            let _slot = admission.slot().await?;
            tokio::time::sleep(SIGNATURE).await;
            let signed = (class.as_str(), Instant::now());
            self.signed.lock().unwrap().push(signed);
            Ok(())
        });
        join_all(svids).await.into_iter().collect()
    }

    fn signed(&self) -> Vec<&'static str> {
        let signed = self.signed.lock().unwrap();
        signed.iter().map(|(class, _)| *class).collect()
    }

    /// Number of slots in use, and whether the queue is not empty.
    fn in_use(&self) -> (u32, bool) {
        let in_use = self.slots.in_use.load(Ordering::Relaxed);
        (in_use & !WAITING, in_use & WAITING != 0)
    }
}

#[tokio::test(start_paused = true)]
async fn admit_in_while_another_department_fills_the_queue_is_served_at_once() {
    let node = Node::new(1, 1_000);
    let call =
        |name: &str, patience| node.call_in(Lane(Some(name.into())), Class::Workload, 10, patience);
    let flood = join_all((0..200).map(|_| call("a", LONG)));
    // The flood needs 10 s. In its lane, a call with a deadline of a second is refused.
    let others = async {
        tokio::time::sleep(5 * SIGNATURE).await;
        let second = Duration::from_secs(1);
        let began = Instant::now();
        (
            call("a", second).await.is_ok(),
            call("b", second).await.is_ok(),
            began.elapsed(),
        )
    };
    let (flood, (own, other, took)) = tokio::join!(flood, others);
    assert!(flood.iter().any(Result::is_err), "the queue was not full");
    assert_eq!((own, other), (false, true));
    assert!(took <= 30 * SIGNATURE, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn slot_is_given_to_renewals_first_then_in_order() {
    let node = Node::new(1, 100);
    let calls = [
        (Class::Attestation, 2),
        (Class::Workload, 3),
        (Class::Renewal, 1),
    ];
    let calls = calls.map(|(class, count)| node.call(class, count, LONG));
    assert!(join_all(calls).await.iter().all(Result::is_ok));
    let expected = [
        "attestation",
        "renewal",
        "workload",
        "workload",
        "workload",
        "attestation",
    ];
    assert_eq!(node.signed(), expected, "the first had a free slot");
    assert_eq!(node.in_use(), (0, false));
}

#[tokio::test(start_paused = true)]
async fn slot_while_some_are_free_does_not_wait() {
    let node = Node::new(8, 1);
    let began = Instant::now();
    node.call(Class::Workload, 8, LONG).await.unwrap();
    assert_eq!(began.elapsed(), SIGNATURE);
    assert_eq!(node.in_use(), (0, false));
}

#[tokio::test(start_paused = true)]
async fn admit_after_deadline_refuses_with_retry_time() {
    let node = Node::new(1, 10_000);
    let busy = node.call(Class::Workload, 1, LONG);
    let queue = node.call(Class::Workload, 9, LONG);
    let late = async {
        let queued = node.call(Class::Workload, 10, LONG);
        let refused = async {
            let began = Instant::now();
            // 1 is being signed and 10 are queued.
            let status = node
                .call(Class::Workload, 1, SIGNATURE * 11)
                .await
                .unwrap_err();
            assert_eq!(status.code(), Code::ResourceExhausted);
            assert_eq!(pushback::told(&status), Some(SIGNATURE * 11));
            // The next refused call gets a later time.
            let status = node
                .call(Class::Attestation, 1, SIGNATURE)
                .await
                .unwrap_err();
            assert_eq!(pushback::told(&status), Some(SIGNATURE * 12));
            assert_eq!(began.elapsed(), Duration::ZERO);
            // A renewal waits only for the signature in progress.
            node.call(Class::Renewal, 1, SIGNATURE * 3).await.unwrap();
        };
        tokio::join!(queued, refused).0
    };
    let (busy, queue, late) = tokio::join!(busy, queue, late);
    assert!(busy.is_ok() && queue.is_ok() && late.is_ok());
    assert_eq!(node.in_use(), (0, false));
    let state = node.slots.state();
    assert_eq!(state.lanes.each_ref().map(Lanes::total), [0; 3]);
}

#[tokio::test(start_paused = true)]
async fn admit_to_full_queue_spreads_retry_times() {
    let node = Node::new(1, 1);
    let calls = (0..200).map(|_| node.call(Class::Attestation, 1, LONG));
    let answers = join_all(calls).await;
    let refused = answers.iter().filter_map(|a| a.as_ref().err());
    let mut pauses: Vec<_> = refused.filter_map(pushback::told).collect();
    assert!(pauses.len() > 190, "{}", pauses.len());
    pauses.dedup();
    assert!(pauses.is_sorted() && pauses.len() > 190);
    let last = pauses.last().copied().unwrap();
    assert!(last <= SIGNATURE * 201, "no slower than it signs: {last:?}");
}

#[tokio::test(start_paused = true)]
async fn slot_of_cancelled_or_late_call_is_not_used() {
    let node = Node::new(1, 100);
    let deadline = CallDeadline::in_time(SIGNATURE);
    let early = node.slots.admit(Class::Attestation, 1, deadline).unwrap();
    let busy = node.call(Class::Renewal, 3, LONG);
    let leaves = async {
        let waiting = node.call(Class::Renewal, 5, LONG);
        assert!(tokio::time::timeout(SIGNATURE / 2, waiting).await.is_err());
        let late = early.slot().await.unwrap_err();
        assert_eq!(late.code(), Code::DeadlineExceeded);
    };
    let (busy, ()) = tokio::join!(busy, leaves);
    busy.unwrap();
    assert_eq!(node.signed().len(), 3);
    assert_eq!(node.in_use(), (0, false));
}

#[tokio::test(start_paused = true)]
async fn drop_of_a_granted_waiter_passes_the_slot_on() {
    let node = Node::new(1, 100);
    let deadline = CallDeadline::in_time(LONG);
    let admission = node.slots.admit(Class::Workload, 1, deadline).unwrap();
    let held = admission.slot().await.unwrap();
    let (first, second) = (admission.wait(1), admission.wait(1));
    drop(held);
    assert_eq!(node.in_use(), (1, true), "the first has it");
    drop(first);
    assert_eq!(node.in_use(), (1, false), "now the second");
    drop(second);
    assert_eq!(node.in_use(), (0, false));
}

/// A mass reconnect: 10,000 agents attest at once, and retry when the node says so.
#[tokio::test(start_paused = true)]
async fn mass_reconnect_is_served_evenly_and_does_not_delay_renewals() {
    const AGENTS: usize = 10_000;
    let node = Node::new(8, 20_000);
    let attests = (0..AGENTS).map(|_| async {
        while let Err(refused) = node.call(Class::Attestation, 1, SIGNATURE * 200).await {
            let pause = pushback::told(&refused);
            tokio::time::sleep(pause.expect("a refused call has a retry time")).await;
        }
    });
    let renewals = async {
        for _ in 0..500 {
            let asked = Instant::now();
            node.call(Class::Renewal, 1, LONG).await.unwrap();
            assert!(asked.elapsed() <= SIGNATURE * 2, "{:?}", asked.elapsed());
            tokio::time::sleep(SIGNATURE).await;
        }
    };
    let began = Instant::now();
    tokio::join!(join_all(attests), renewals);
    let signed = node.signed.lock().unwrap();
    let seconds = usize::try_from(began.elapsed().as_secs()).unwrap();
    let mut each_second = vec![0; seconds + 1];
    for (_, at) in signed.iter() {
        each_second[usize::try_from((*at - began).as_secs()).unwrap()] += 1;
    }
    // The last second is incomplete.
    let whole = &each_second[..seconds];
    let mean = whole.iter().sum::<usize>() / seconds;
    let peak = whole.iter().max().unwrap();
    assert!(peak * 10 <= mean * 13, "{each_second:?}");
    assert!(
        seconds < AGENTS * 10 / 8 / 1_000 * 5 / 4,
        "took {seconds} s: slots were idle"
    );
}

/// Several threads take and release slots at once: none is lost, and every call is served.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn slot_from_several_threads_serves_every_call() {
    let slots = Arc::new(Slots::new(3, usize::MAX));
    let each = (0..8).map(|n| {
        let slots = Arc::clone(&slots);
        tokio::spawn(async move {
            for _ in 0..500 {
                let deadline = CallDeadline::in_time(LONG);
                let admission = slots.admit(Class::ALL[n % 3], 2, deadline).unwrap();
                let svid = || async { drop(admission.slot().await.unwrap()) };
                tokio::join!(svid(), svid());
            }
        })
    });
    for done in join_all(each).await {
        done.unwrap();
    }
    assert_eq!(slots.in_use.load(Ordering::Relaxed), 0);
}

#[tokio::test(start_paused = true)]
async fn run_length_follows_the_time_of_one_svid_of_a_run() {
    let slots = Slots::new(1, 100);
    let admit = || slots.admit(Class::Workload, 50, CallDeadline::in_time(LONG));
    assert_eq!(admit().unwrap().run_length(), 1, "nothing is measured yet");
    for (svids, length) in [(10, 4..=5), (100, 32..=32), (1, 1..=1)] {
        for _ in 0..2_000 {
            let admission = admit().unwrap();
            let mut slot = None;
            for _ in 0..svids {
                admission.slot_in(&mut slot, svids).await.unwrap();
            }
            assert_eq!(slots.in_use.load(Ordering::Relaxed), 1);
            tokio::time::advance(Duration::from_millis(1)).await;
            drop(slot);
        }
        assert!(length.contains(&admit().unwrap().run_length()), "{svids}");
    }
}

#[tokio::test(start_paused = true)]
async fn slot_in_waiting_run_counts_all_its_svids_in_the_metric() {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let assert_waiting = |count: u32| {
        let page = recorder.handle().render();
        let line = format!("chancery_signing_waiting{{class=\"workload\"}} {count}\n");
        assert!(page.contains(&line), "{page}");
    };
    let slots = Slots::new(1, 100);
    let admission = slots.admit(Class::Workload, 31, CallDeadline::in_time(LONG));
    let admission = admission.unwrap();
    let busy = admission.slot().await.unwrap();
    let (mut first, mut second) = (None, None);
    let mut served = Box::pin(admission.slot_in(&mut first, 20));
    let mut cancelled = Box::pin(admission.slot_in(&mut second, 10));
    assert!(futures::poll!(&mut served).is_pending());
    assert!(futures::poll!(&mut cancelled).is_pending());
    assert_waiting(30);
    drop(cancelled);
    assert_waiting(20);
    drop(busy);
    served.await.unwrap();
    assert_waiting(0);
}
