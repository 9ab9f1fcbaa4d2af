//! Conditions in `cluster status`, `healthcheck` and the metrics.
