//! This node's rates of the last five minutes.

use std::collections::VecDeque;
use std::time::Duration;

use chancery_api::chancery::inspect::v1::Sample;
use chancery_telemetry::activity::Totals;

pub(crate) const PERIOD: Duration = Duration::from_secs(2);
const SAMPLES_MAX: usize = 150;
/// The share of calls that are at least as fast as the reported latency.
const QUANTILE: f64 = 0.95;

/// Times are since boot.
#[derive(Default)]
pub(crate) struct Activity {
    last: Option<(Duration, Totals)>,
    samples: VecDeque<(Duration, Sample)>,
}

impl Activity {
    /// Adds the sample of the time since the last call.
    pub(crate) fn add(&mut self, now: Duration, totals: Totals) {
        let Some((then, before)) = self.last.replace((now, totals)) else {
            return;
        };
        let seconds = now.saturating_sub(then).as_secs_f32().max(0.001);
        let calls = totals.latencies.iter().zip(before.latencies);
        let calls: Vec<_> = calls.map(|(now, before)| now - before).collect();
        let sample = Sample {
            age_ms: 0,
            signatures: totals.signatures.saturating_sub(before.signatures) as f32 / seconds,
            attestations: (totals.attestations - before.attestations) as f32 / seconds,
            latency_ms: quantile_ms(&calls),
        };
        self.samples.push_back((now, sample));
        if self.samples.len() > SAMPLES_MAX {
            self.samples.pop_front();
        }
    }

    pub(crate) fn samples(&self, now: Duration) -> Vec<Sample> {
        let aged = |(at, sample): &(Duration, Sample)| Sample {
            age_ms: u32::try_from(now.saturating_sub(*at).as_millis()).unwrap_or(u32::MAX),
            ..*sample
        };
        self.samples.iter().map(aged).collect()
    }
}

/// Interpolates within a bucket, as Prometheus does.
fn quantile_ms(buckets: &[u64]) -> Option<f32> {
    let mut left = buckets.iter().sum::<u64>() as f64 * QUANTILE;
    for (bits, count) in (0..).zip(buckets).filter(|(_, count)| **count > 0) {
        let (count, lowest_us) = (*count as f64, 2f64.powi(bits - 1));
        if left <= count {
            return Some((lowest_us * (1.0 + left / count) / 1_000.0) as f32);
        }
        left -= count;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_have_rates_and_the_quantile_of_their_period() {
        let (mut activity, mut totals) = (Activity::default(), Totals::default());
        totals.latencies[20] = 1_000;
        activity.add(PERIOD, totals);
        (
            totals.signatures,
            totals.latencies[10],
            totals.latencies[12],
        ) = (500, 90, 10);
        activity.add(PERIOD * 2, totals);
        activity.add(PERIOD * 3, totals);

        let samples = activity.samples(PERIOD * 3);
        let values = |s: &Sample| (s.age_ms, s.signatures, s.latency_ms);
        assert_eq!(values(&samples[0]), (2_000, 250.0, Some(3.072)));
        assert_eq!(values(&samples[1]), (0, 0.0, None));
    }

    #[test]
    fn add_for_a_day_keeps_five_minutes() {
        let mut activity = Activity::default();
        (0..43_200).for_each(|n| activity.add(PERIOD * n, Totals::default()));
        assert_eq!(activity.samples(PERIOD * 43_199)[0].age_ms, 298_000);
    }
}
