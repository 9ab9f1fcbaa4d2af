//! The measured figures of `docs/contributing/measurements.md`, read from the benchmarks' records.
//!
//! | module | what it does |
//! | --- | --- |
//! | `catalogue` | the benches on the page and their descriptions |
//! | `records` | their results, as recorded by criterion |
//! | `table` | each figure compared with the minimum work for it |
//! | `section` | the part of a page between two markers |
//! | `settings` | the command, version and machine of the measurement |

mod catalogue;
mod records;
mod section;
mod settings;
mod table;

use std::path::Path;

pub use records::{Record, Records};
pub use section::{replace_section, section};
pub use settings::Settings;

/// Why a page cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum FiguresError {
    /// A bench did not run, or has been renamed.
    #[error("there is no record of the bench {bench} below {folder}: run `make bench`")]
    NoRecord {
        /// Group, function and parameter.
        bench: String,
        /// The searched folder.
        folder: String,
    },
    /// A record cannot be read.
    #[error("the record {file} cannot be read: {reason}")]
    BadRecord {
        /// Its path.
        file: String,
        /// The error.
        reason: String,
    },
    /// The page lacks the markers of the section.
    #[error("the page has no lines `<!-- {name} -->` and, below it, `<!-- end {name} -->`")]
    NoSection {
        /// Name of the section.
        name: String,
    },
}

/// The section `benches`: what criterion recorded below `folder`, and with which settings.
///
/// # Errors
/// A bench on the page has no record.
pub fn benches(folder: &Path, settings: &Settings) -> Result<String, FiguresError> {
    let records = Records::read(folder)?;
    let table = table::render(catalogue::ROWS, &records)?;
    Ok(format!("{table}\n{settings}"))
}
