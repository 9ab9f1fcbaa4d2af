//! The gRPC metadata in which Chancery's servers and agents name their version. SPIRE's do not send it.

use chancery_base::release::{Release, VERSION_METADATA};
use tonic::metadata::{MetadataMap, MetadataValue};

/// Adds the version of this agent to a response. A server's router does that for all its methods.
pub fn announce(response: &mut MetadataMap) {
    let version = MetadataValue::from_static(env!("CARGO_PKG_VERSION"));
    response.insert(VERSION_METADATA, version);
}

/// Whether a response names a version that is too old for this program.
pub fn is_too_old(response: &MetadataMap) -> bool {
    let version = response
        .get(VERSION_METADATA)
        .and_then(|value| value.to_str().ok());
    let release = version.and_then(Release::parse);
    release.is_some_and(Release::is_too_old)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_too_old_only_if_the_response_names_an_old_version() {
        let mut response = MetadataMap::new();
        assert!(!is_too_old(&response));
        for (version, expected) in [("0.1.0", true), ("999.0.0", false), ("unknown", false)] {
            response.insert(VERSION_METADATA, MetadataValue::from_static(version));
            assert_eq!(is_too_old(&response), expected, "{version}");
        }
        announce(&mut response);
        assert_eq!(
            response.get(VERSION_METADATA).unwrap(),
            env!("CARGO_PKG_VERSION")
        );
        assert!(!is_too_old(&response));
    }
}
