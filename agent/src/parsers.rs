//! Parsers of external input, for the fuzz targets.

use std::path::Path;

use chancery_config::spire::Source;

use crate::config::{Config, Overrides, spire};
use crate::workload::sds;

/// Parses a configuration file.
///
/// # Errors
/// All problems of the file.
pub fn config(text: &str) -> Result<(), String> {
    let config = Config::parse(Path::new("agent.toml"), text, &Overrides::default());
    config.map(drop).map_err(|error| error.to_string())
}

/// Converts SPIRE's `agent.conf`, and returns the new file and the remarks.
///
/// # Errors
/// The text is not such a file.
pub fn spire_config(text: &str) -> Result<(String, Vec<String>), String> {
    let converted = spire::convert(&Source::new(text, "agent.conf"));
    let converted = converted.map_err(|error| error.to_string())?;
    let remarks = converted.remarks.iter().map(ToString::to_string).collect();
    Ok((converted.toml, remarks))
}

/// Parses the challenge of an `x509pop` attestation.
///
/// # Errors
/// The challenge is invalid.
pub fn x509pop_challenge(bytes: &[u8]) -> Result<(), String> {
    let challenge = chancery_client::attest::x509pop::read_challenge(bytes);
    challenge.map(drop).map_err(|error| error.to_string())
}

/// Parses the stored state of an agent.
///
/// # Errors
/// The state is invalid.
pub fn state(bytes: &[u8]) -> Result<(), String> {
    chancery_client::state::parse(bytes).map(drop)
}

/// Converts the configuration of spiffe-helper to the words of a command line.
///
/// # Errors
/// The file is invalid.
pub fn helper_config(text: &str) -> Result<Vec<String>, String> {
    crate::cli::migrate::helper::convert(text).map(|converted| converted.lines.concat())
}

/// Reads a request of Envoy that arrives in pieces of this size; `None` if it is invalid.
pub fn sds_request(message: &[u8], piece: usize) -> Option<sds::request::Request> {
    sds::request::read_in_pieces(message, piece).ok()
}
