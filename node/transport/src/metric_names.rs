//! The names of this crate's metrics. `chancery-telemetry` declares and describes them.

/// Open connections.
pub(crate) const CONNECTIONS: &str = "chancery_connections";
/// The limit of connections.
pub(crate) const CONNECTIONS_MAX: &str = "chancery_connections_max";
/// Connections that were refused.
pub(crate) const CONNECTIONS_REFUSED: &str = "chancery_connections_refused_total";

#[cfg(test)]
mod tests {
    use chancery_telemetry::names;

    #[test]
    fn names_are_those_that_telemetry_declares() {
        assert_eq!(super::CONNECTIONS, names::CONNECTIONS);
        assert_eq!(super::CONNECTIONS_MAX, names::CONNECTIONS_MAX);
        assert_eq!(super::CONNECTIONS_REFUSED, names::CONNECTIONS_REFUSED);
    }
}
