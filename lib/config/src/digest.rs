//! Binds the configuration file to a digest in the environment.
//!
//! The chart keeps the file in an annotation of the pod. Many controllers may change annotations, but
//! the environment of a pod is immutable.

use aws_lc_rs::digest::{SHA256, digest};

/// Returns `text`, unless the variable is set and has another digest.
///
/// # Errors
/// The text that follows the file's name.
pub fn check_digest(variable: &str, text: String) -> Result<String, String> {
    let Some(expected) = std::env::var_os(variable).filter(|value| !value.is_empty()) else {
        return Ok(text);
    };
    let found = hex::encode(digest(&SHA256, text.as_bytes()));
    if !expected.eq_ignore_ascii_case(&found) {
        return Err(format!(
            "has the SHA-256 digest {found}, which is not the one in {variable}. On Kubernetes, find out who \
             changed the pod's annotation with this file, and delete the pod. To use another file, unset {variable}"
        ));
    }
    Ok(text)
}
