//! What a real host costs its servers in an hour.
//!
//! Both products renew an SVID after 45 % of its lifetime on average, and after about half of it at
//! the latest. The hosts start together, so their renewals come in a wave. The window is therefore as
//! long as one mean period, and ends just after the first wave: it has one renewal of every SVID, and
//! nothing of the start.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep_until};

use super::fleet::{Counts, Fleet, SVIDS, Times};
use super::rounded;
use super::table::Table;
use crate::cluster::bin_dir;

const HOUR: Duration = Duration::from_secs(3600);
/// Mean time between two renewals of an SVID of an hour.
const PERIOD: Duration = Duration::from_secs(27 * 60);
/// How long the window lasts beyond the last renewal that is due. SPIRE's agent checks its own SVID
/// only every 5 s, and a renewal is followed by a new connection.
const MARGIN: Duration = Duration::from_secs(15);
/// The least time between the start of the last host and the window.
const SETTLE: Duration = Duration::from_secs(10);

/// The size of the fleets.
#[derive(Debug, clap::Args)]
pub(super) struct Size {
    /// Hosts with `chancery-agent`, for each build
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(super) hosts: u16,
    /// Hosts with `spire-agent`
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(super) spire_hosts: u16,
    /// Seconds that the hosts' SVIDs last; the hosts run for half of that. Below an hour, the table
    /// has estimates for SVIDs of an hour
    #[arg(long, default_value_t = 3600, value_parser = clap::value_parser!(u64).range(60..=3600))]
    pub(super) lifetime: u64,
}

/// Processor time of one product in a span of time.
#[derive(Clone, Copy)]
struct Span {
    length: Duration,
    servers: Duration,
    twin: Duration,
}

/// The result for one product.
struct Measured {
    hosts: f64,
    window: Span,
    /// The part of the window before the first renewal.
    quiet: Option<Span>,
    counts: Counts,
}

/// Measures all products at the same time. `spire` and `other` are folders with programs.
#[allow(clippy::print_stderr, reason = "progress of a long run")]
pub(super) async fn table(
    size: &Size,
    spire: Option<&Path>,
    other: Option<&Path>,
) -> anyhow::Result<Table> {
    chancery_base::process::raise_open_files();
    let lifetime = Duration::from_secs(size.lifetime);
    let shortened = (lifetime < HOUR).then_some(lifetime);
    eprintln!("compare: hosts: setting up");
    let mut names = vec!["Chancery"];
    let mut fleets = vec![Fleet::chancery(&bin_dir()?, size.hosts.into(), shortened).await?];
    if let Some(programs) = spire {
        names.push("SPIRE");
        fleets.push(Fleet::spire(programs, size.spire_hosts.into(), shortened).await?);
    }
    if let Some(programs) = other {
        names.push("other build");
        fleets.push(Fleet::chancery(programs, size.hosts.into(), shortened).await?);
    }
    eprintln!("compare: hosts: starting the agents");
    let began = Instant::now();
    try_join_all(fleets.iter_mut().map(Fleet::start)).await?;
    let started = Instant::now();
    let [from, until] = window(lifetime);
    eprintln!(
        "compare: hosts: all started within {:.0?}; the window opens in {from:?} and closes in {until:?}",
        started - began
    );
    sleep_until(started + from).await;
    let measured = measure(&mut fleets, until - from).await?;
    for (name, measured) in names.iter().zip(&measured) {
        for (method, count) in measured.counts.calls.iter().flatten() {
            let count = rounded(count / measured.hosts);
            eprintln!("compare: hosts: {name}: {count} calls for a host: {method}");
        }
        for doubt in measured.doubts() {
            eprintln!("warning: {name}: {doubt}");
        }
    }
    render(&measured, spire.is_some())
}

/// When the window opens and closes, from the start of the last host.
fn window(lifetime: Duration) -> [Duration; 2] {
    let until = lifetime / 2 + MARGIN;
    [until.saturating_sub(PERIOD).max(SETTLE), until]
}

#[allow(clippy::print_stderr, reason = "progress of a long run")]
async fn measure(fleets: &mut [Fleet], length: Duration) -> anyhow::Result<Vec<Measured>> {
    let counts = fleets.iter_mut().map(Fleet::counts);
    let counts: Vec<_> = counts.collect::<Result<_, _>>()?;
    let began = Instant::now();
    let times = |fleets: &mut [Fleet]| -> anyhow::Result<Vec<_>> {
        fleets.iter_mut().map(Fleet::times).collect()
    };
    let first = times(fleets)?;
    let mut spans: Vec<Span> = Vec::new();
    let mut quiet = vec![None; fleets.len()];
    for second in 1..=length.as_secs() {
        sleep_until(began + Duration::from_secs(second)).await;
        let span = |(now, first)| Span::between(first, now, began.elapsed());
        spans = times(fleets)?.into_iter().zip(&first).map(span).collect();
        for (at, fleet) in fleets.iter_mut().enumerate() {
            if !fleet.has_renewed() {
                quiet[at] = Some(spans[at]);
            }
            if second % 20 == 0 {
                fleet.note_connections()?;
            }
        }
        if second % 60 == 0 {
            let so_far = spans.iter().zip(fleets.iter());
            let so_far = so_far.map(|(span, fleet)| span.hourly() / fleet.hosts() as f64);
            let so_far: Vec<_> = so_far.collect();
            eprintln!("compare: hosts: {second} of {length:?}; so far {so_far:.0?} ms an hour");
        }
    }
    let result = |(at, fleet): (usize, &mut Fleet)| {
        Ok(Measured {
            hosts: fleet.hosts() as f64,
            window: spans[at],
            quiet: quiet[at],
            counts: fleet.counts()?.since(&counts[at]),
        })
    };
    fleets.iter_mut().enumerate().map(result).collect()
}

fn render(measured: &[Measured], has_spire: bool) -> anyhow::Result<Table> {
    type Figure = fn(&Measured) -> Option<f64>;
    #[rustfmt::skip]
    let rows: [(&str, Figure); 11] = [
        ("processor time of the servers for a host and hour, ms", Measured::hourly),
        ("the same without renewals, ms", |m| Some(m.quiet?.hourly() / m.hosts)),
        ("hosts", |m| Some(m.hosts)),
        ("window, s", |m| Some(m.window.length.as_secs_f64())),
        ("servers with the hosts, ms a second", |m| Some(m.window.each_second(m.window.servers))),
        ("idle twin, ms a second", |m| Some(m.window.each_second(m.window.twin))),
        ("a host's renewals of workloads' SVIDs in the window", |m| Some(m.counts.workload_renewals / m.hosts)),
        ("its renewals of the agent's SVID", |m| Some(m.counts.agent_renewals / m.hosts)),
        ("its calls", |m| Some(m.counts.calls.as_ref()?.values().sum::<f64>() / m.hosts)),
        ("its TLS handshakes", |m| Some(m.counts.handshakes / m.hosts)),
        ("its open connections at the end", |m| Some(m.counts.connections / m.hosts)),
    ];
    let own = measured.first().and_then(Measured::hourly);
    let own = own.context("renewals began before the window; raise --lifetime or lower --hosts")?;
    let columns = [
        "real hosts",
        "Chancery",
        "SPIRE",
        "ratio",
        "other build",
        "ratio",
    ];
    let mut table = Table::new("hosts", &columns);
    for (row, (name, figure)) in rows.into_iter().enumerate() {
        let mut cells = vec![name.to_owned()];
        for (product, measured) in measured.iter().enumerate() {
            let figure = figure(measured);
            cells.push(figure.map(rounded).unwrap_or_default());
            if product > 0 {
                let ratio = figure.filter(|_| row == 0).map(|cost| rounded(cost / own));
                cells.push(
                    ratio
                        .map(|ratio| format!("**{ratio}**"))
                        .unwrap_or_default(),
                );
            }
        }
        if !has_spire {
            cells.splice(2..2, [String::new(), String::new()]);
        }
        table.push(cells);
    }
    Ok(table)
}

impl Measured {
    /// Milliseconds for a host and hour. A short window has the renewals of a whole period, but lacks
    /// some of its quiet time, which is added at the measured rate.
    fn hourly(&self) -> Option<f64> {
        let share = self.window.length.div_duration_f64(PERIOD).min(1.0);
        let missing = match share < 1.0 {
            true => (1.0 - share) * self.quiet?.hourly(),
            false => 0.0,
        };
        Some((share * self.window.hourly() + missing) / self.hosts)
    }

    /// Why the result may be wrong.
    fn doubts(&self) -> Vec<String> {
        let mut doubts = Vec::new();
        for (svids, renewals, each) in [
            ("workloads' SVIDs", self.counts.workload_renewals, SVIDS),
            ("agents' SVIDs", self.counts.agent_renewals, 1),
        ] {
            let fair = self.hosts * f64::from(each);
            if (renewals / fair - 1.0).abs() > 0.02 {
                doubts.push(format!(
                    "the window has {renewals} renewals of {svids}, but its fair share is {fair}"
                ));
            }
        }
        if self.counts.leader_changes > 0.0 {
            doubts.push("the leader changed in the window; the machine was too busy".into());
        }
        if self.counts.lost_workloads > 0.0 {
            let lost = self.counts.lost_workloads;
            doubts.push(format!("{lost} agents stopped serving their workload"));
        }
        doubts
    }
}

impl Span {
    fn between(first: &Times, last: Times, length: Duration) -> Self {
        Self {
            length,
            servers: last.servers - first.servers,
            twin: last.twin - first.twin,
        }
    }

    /// Milliseconds that all hosts together cost in an hour at this rate.
    fn hourly(self) -> f64 {
        (self.each_second(self.servers) - self.each_second(self.twin)) * HOUR.as_secs_f64()
    }

    /// Milliseconds of `time` in each second.
    fn each_second(self, time: Duration) -> f64 {
        1000.0 * time.div_duration_f64(self.length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten hosts that each cost 10 µs a second, and 27 ms for their renewals. Idling costs 5 ms a second.
    fn measured(window: u64, quiet: Option<u64>) -> Measured {
        let span = |seconds: u64, renewals: u64| Span {
            length: Duration::from_secs(seconds),
            servers: Duration::from_micros(5100 * seconds + 1000 * renewals),
            twin: Duration::from_millis(5 * seconds),
        };
        Measured {
            hosts: 10.0,
            window: span(window, 270),
            quiet: quiet.map(|seconds| span(seconds, 0)),
            counts: Counts {
                workload_renewals: 150.0,
                agent_renewals: 9.0,
                ..Counts::default()
            },
        }
    }

    #[test]
    fn hourly_short_window_gives_the_cost_of_a_whole_one() {
        for measured in [measured(1620, None), measured(155, Some(80))] {
            // 36 ms an hour without renewals, and 27 ms every 27 minutes.
            assert_eq!(format!("{:.3}", measured.hourly().unwrap()), "96.000");
        }
        assert_eq!(measured(155, None).hourly(), None);
    }

    #[test]
    fn window_of_an_hour_is_one_period_with_every_first_renewal() {
        let [from, until] = window(HOUR);
        assert_eq!(until - from, PERIOD);
        assert!(from < HOUR / 3 && until > HOUR / 2);
    }

    #[test]
    fn doubts_name_only_the_renewals_that_are_missing() {
        let doubt = "the window has 9 renewals of agents' SVIDs, but its fair share is 10";
        assert_eq!(measured(1620, None).doubts(), [doubt]);
    }

    #[test]
    fn render_without_spire_keeps_the_other_build_in_its_column() {
        let both = [measured(1620, None), measured(1620, None)];
        let table = render(&both, false).unwrap().to_string();
        assert!(
            table.contains("hour, ms | 96 | | | 96 | **1.0** |\n"),
            "{table}"
        );
    }
}
