//! Text from outside, for terminals and logs.

use std::borrow::Cow;

/// `text` with escapes in place of characters that control a terminal, end a line or change the
/// direction of text. Otherwise a name could forge lines or hide what follows it.
pub fn printable(text: &str) -> Cow<'_, str> {
    // Without an early exit, the compiler checks many bytes at once.
    let is_plain = |all: bool, byte: u8| all & matches!(byte, b' '..=b'~');
    if text.bytes().fold(true, is_plain) || !text.contains(is_control) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len() + 8);
    for character in text.chars() {
        if is_control(character) {
            shown.extend(character.escape_default());
        } else {
            shown.push(character);
        }
    }
    Cow::Owned(shown)
}

fn is_control(character: char) -> bool {
    // Line separators and Unicode's directional formatting characters (UAX #9 §2).
    let is_layout = matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    character.is_control() || is_layout
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printable_escapes_only_control_characters() {
        for (text, shown) in [
            ("spiffe://a/b \"c\" \\ é 名", "spiffe://a/b \"c\" \\ é 名"),
            ("", ""),
            ("a\nEntry ID: b\r\t", "a\\nEntry ID: b\\r\\t"),
            ("\u{1b}[2J\u{7f}\u{9b}1m", "\\u{1b}[2J\\u{7f}\\u{9b}1m"),
            ("a\u{202e}b\u{2028}", "a\\u{202e}b\\u{2028}"),
        ] {
            assert_eq!(printable(text), shown);
        }
    }
}
