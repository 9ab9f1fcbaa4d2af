//! Metadata that the command line prints on standard error. SPIRE's clients ignore it.

use chancery_department::sight::Sight;
use tonic::Response;

/// Clients limit all metadata of a response to 8 KiB.
const WARNINGS_MAX: usize = 5;
const CHARS_MAX: usize = 1_000;

/// Adds the first warnings to a response.
pub fn warn<T>(
    mut response: Response<T>,
    warnings: impl IntoIterator<Item = String>,
) -> Response<T> {
    for warning in warnings.into_iter().take(WARNINGS_MAX) {
        let ascii = warning.replace(|c| !matches!(c, ' '..='~'), "?");
        if let Ok(value) = format!("{ascii:.CHARS_MAX$}").parse() {
            response.metadata_mut().append("chancery-warning", value);
        }
    }
    response
}

/// A response that says so if it leaves out the objects of other departments.
pub fn within<T>(sight: &Sight, message: T) -> Response<T> {
    let mut response = Response::new(message);
    if let Some(note) = sight.note().and_then(|note| note.parse().ok()) {
        response.metadata_mut().insert("chancery-note", note);
    }
    response
}
