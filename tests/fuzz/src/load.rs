//! Targets for `chancery-load`.

use chancery_load::merge::{Histograms, merge};
use chancery_load::report::table;

/// The targets of this module.
pub const TARGETS: &[super::Target] = &[("load_histograms", load_histograms)];

/// The results of instances, as `chancery-load merge` reads them.
pub fn load_histograms(data: &[u8]) {
    if let Ok(parts) = Histograms::parse(data)
        && let Ok(mut report) = merge(parts)
    {
        let by_node: u64 = report.nodes.iter().map(|node| node.done).sum();
        assert_eq!(by_node, report.all.done);
        assert!(table(&report).contains("Instances"));
        report.add_sizing(report.limit(1));
        assert!(report.conclusion().contains("limited by"));
    }
}
