//! Line charts of the last five minutes, as SVG.

use std::fmt::Write as _;

use chancery_api::chancery::inspect::v1::{NodeReport, Sample};
use maud::{Html, html};

const SPAN_MS: f32 = 300_000.0;
/// The style sheet has this many colours of lines.
const COLOURS: u64 = 6;
/// The legend shows the mean of this time.
const RECENT_MS: u32 = 10_000;

/// One line for each node. With `has_shares`, the legend also shows each node's part of the sum.
pub(crate) fn lines(
    title: &str,
    unit: &str,
    nodes: &[NodeReport],
    has_shares: bool,
    value: fn(&Sample) -> Option<f32>,
) -> Html {
    let values = |node: &'_ NodeReport| -> Vec<(u32, Option<f32>)> {
        node.samples
            .iter()
            .map(|sample| {
                (
                    sample.age_ms,
                    value(sample).filter(|value| value.is_finite()),
                )
            })
            .collect()
    };
    let series: Vec<_> = nodes
        .iter()
        .map(|node| (node.node_id, values(node)))
        .collect();
    let highest = series
        .iter()
        .flat_map(|(_, values)| values)
        .filter_map(|(_, value)| *value)
        .fold(0.0, f32::max);
    let top = round_up(highest);
    let sum: f32 = series.iter().filter_map(|(_, values)| recent(values)).sum();
    let class = |node_id: u64| format!("line{}", node_id.saturating_sub(1) % COLOURS);
    html! {
        figure.chart {
            figcaption { (title) " " span.muted { (unit) } }
            div.plot {
                div.scale aria-hidden="true" { span { (short(top)) } span { (short(top / 2.0)) } span { "0" } }
                svg viewBox="0 -2 300 104" preserveAspectRatio="none" role="img" aria-label={ (title) " in the last five minutes; at most " (short(highest)) " " (unit) } {
                    path.grid d="M0 0H300M0 50H300M0 100H300" {}
                    @for (node_id, values) in &series { path.(class(*node_id)) d=(path(values, top)) {} }
                }
                div.axis aria-hidden="true" { span { "5 min ago" } span { "now" } }
            }
            ul.legend {
                @for (node_id, values) in &series {
                    li.(class(*node_id)) {
                        "Node " (node_id) " "
                        @match recent(values) {
                            Some(mean) => {
                                b { (short(mean)) }
                                @if has_shares && sum > 0.0 { span.muted { (format!(" ({:.0} %)", mean / sum * 100.0)) } }
                            }
                            None => span.muted { "–" },
                        }
                    }
                }
            }
        }
    }
}

/// A missing value leaves a gap.
fn path(values: &[(u32, Option<f32>)], top: f32) -> String {
    let (mut path, mut is_drawing) = (String::new(), false);
    for (age_ms, value) in values {
        if let Some(value) = value {
            let (x, y) = (
                (300.0 - *age_ms as f32 / SPAN_MS * 300.0).max(0.0),
                100.0 - value / top * 100.0,
            );
            // `h0` draws a dot for a value that stands alone.
            let _ = match is_drawing {
                true => write!(path, "L{x:.1} {y:.1}"),
                false => write!(path, "M{x:.1} {y:.1}h0"),
            };
        }
        is_drawing = value.is_some();
    }
    path
}

fn recent(values: &[(u32, Option<f32>)]) -> Option<f32> {
    let recent: Vec<f32> = values
        .iter()
        .filter(|(age_ms, _)| *age_ms < RECENT_MS)
        .filter_map(|(_, value)| *value)
        .collect();
    (!recent.is_empty()).then(|| recent.iter().sum::<f32>() / recent.len() as f32)
}

/// The next of 1, 2, 5, 10, 20 and so on.
fn round_up(value: f32) -> f32 {
    let power = 10_f32.powf(value.max(1.0).log10().floor());
    [1.0, 2.0, 5.0]
        .map(|step| step * power)
        .into_iter()
        .find(|top| *top >= value)
        .unwrap_or(10.0 * power)
}

fn short(value: f32) -> String {
    let one_decimal = |value: f32| format!("{value:.1}").trim_end_matches(".0").to_owned();
    match value {
        ..100.0 => one_decimal(value),
        100.0..1_000.0 => format!("{value:.0}"),
        _ => one_decimal(value / 1_000.0) + "k",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_up_returns_a_round_top_of_at_least_one() {
        assert_eq!(
            [0.0, 1.0, 1.1, 37.0, 501.0].map(round_up).map(short),
            ["1", "1", "2", "50", "1k"]
        );
    }

    #[test]
    fn path_missing_value_leaves_a_gap() {
        let values = [
            (6_000, Some(0.0)),
            (4_000, Some(5.0)),
            (2_000, None),
            (0, Some(10.0)),
        ];
        assert_eq!(path(&values, 10.0), "M294.0 100.0h0L296.0 50.0M300.0 0.0h0");
    }
}
