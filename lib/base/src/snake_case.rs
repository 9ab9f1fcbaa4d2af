//! Names of SPIRE's metrics.

/// Converts to snake case as SPIRE does: an underscore goes before an upper-case letter that is
/// neither first nor last and has a lower-case neighbour. `BatchNewX509SVID` becomes
/// `batch_new_x509svid`.
pub fn spire_snake_case(word: &str) -> String {
    let bytes = word.as_bytes();
    let lower = |at: usize| bytes.get(at).is_some_and(u8::is_ascii_lowercase);
    let mut text = String::with_capacity(word.len() + 4);
    for (at, letter) in word.char_indices() {
        let inside = at > 0 && at + 1 < bytes.len();
        if letter.is_ascii_uppercase() && inside && (lower(at - 1) || lower(at + 1)) {
            text.push('_');
        }
        text.push(letter.to_ascii_lowercase());
    }
    text
}
