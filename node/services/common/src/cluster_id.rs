//! The ID by which a downstream cluster names itself.

use chancery_issuance::upstream::{CLUSTER_METADATA, PAST_CLUSTER_METADATA};
use chancery_raft_store::Directory;
use tonic::Status;
use tonic::metadata::MetadataMap;
use uuid::Uuid;

use crate::status;

/// ID of the cluster that calls one of SPIRE's methods; empty for servers that do not send one,
/// such as SPIRE's.
///
/// # Errors
/// `InvalidArgument` if it is not a cluster ID, or as [`check_not_retired`].
pub fn cluster_of(directory: &Directory, metadata: &MetadataMap) -> Result<String, Status> {
    let Some(value) = metadata.get(CLUSTER_METADATA) else {
        return Ok(String::new());
    };
    let text = value.to_str().unwrap_or_default();
    check_cluster_id(text)?;
    let past = metadata.get_all(PAST_CLUSTER_METADATA).iter();
    let past = Vec::from_iter(past.filter_map(|id| Some(id.to_str().ok()?.to_owned())));
    check_not_retired(directory, text, &past)?;
    Ok(text.to_owned())
}

/// Checks a cluster by its ID and its earlier IDs.
///
/// # Errors
/// `FailedPrecondition` if it is retired, or comes from a cluster that is.
pub fn check_not_retired(
    directory: &Directory,
    id: &str,
    past_ids: &[String],
) -> Result<(), Status> {
    match directory.retirement_of(id, past_ids) {
        Some(retired) => Err(status::retired_cluster(retired, id)),
        None => Ok(()),
    }
}

/// Accepts only the usual form of a UUID: lower case with hyphens.
pub fn check_cluster_id(text: &str) -> Result<(), Status> {
    let is_one = Uuid::try_parse(text).is_ok_and(|id| id.to_string() == text);
    if is_one {
        return Ok(());
    }
    Err(Status::invalid_argument(
        "the cluster ID is not a UUID in lower case with hyphens, as `chancery status -verbose` shows it",
    ))
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    const CLUSTER: &str = "5f0f1a52-5d6e-4d7a-9b0a-0d3b1c1e2f30";

    #[test]
    fn cluster_of_missing_metadata_is_empty() {
        let mut metadata = MetadataMap::new();
        assert_eq!(cluster_of(&Directory::default(), &metadata).unwrap(), "");
        metadata.insert(CLUSTER_METADATA, CLUSTER.parse().unwrap());
        assert_eq!(
            cluster_of(&Directory::default(), &metadata).unwrap(),
            CLUSTER
        );
        metadata.insert(CLUSTER_METADATA, "payments".parse().unwrap());
        assert_eq!(
            cluster_of(&Directory::default(), &metadata)
                .unwrap_err()
                .code(),
            Code::InvalidArgument
        );
    }
}
