//! Text files in the encodings in which Windows programs save them.

use std::borrow::Cow;

const UTF_8_MARK: &[u8] = b"\xef\xbb\xbf";
const UTF_16_BE_MARK: &[u8] = b"\xfe\xff";
const UTF_16_LE_MARK: &[u8] = b"\xff\xfe";

/// The text as UTF-8 without a byte-order mark. Text in UTF-16 is recognised by its byte-order
/// mark. Any other input is returned unchanged, so that its parser reports what is wrong.
#[must_use]
pub fn to_utf_8(text: &[u8]) -> Cow<'_, [u8]> {
    if let Some(text) = text.strip_prefix(UTF_8_MARK) {
        return text.into();
    }
    let decoded = if let Some(text) = text.strip_prefix(UTF_16_LE_MARK) {
        from_utf_16(text, u16::from_le_bytes)
    } else if let Some(text) = text.strip_prefix(UTF_16_BE_MARK) {
        from_utf_16(text, u16::from_be_bytes)
    } else {
        None
    };
    decoded.map_or(text.into(), |decoded| decoded.into_bytes().into())
}

fn from_utf_16(text: &[u8], unit: fn([u8; 2]) -> u16) -> Option<String> {
    let (units, rest) = text.as_chunks();
    let units: Vec<u16> = units.iter().copied().map(unit).collect();
    String::from_utf16(&units).ok().filter(|_| rest.is_empty())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn to_utf_8_damaged_utf_16_is_unchanged() {
        for text in [
            &b"\xff\xfea"[..],
            b"\xff\xfe\x00\xd8",
            b"\xfe\xff\xd8\x00",
            b"\xfe",
        ] {
            assert_eq!(to_utf_8(text), text);
        }
    }

    proptest! {
        #[test]
        fn to_utf_8_every_encoding_gives_the_same_text(text in "\\PC*") {
            let of = |mark: &[u8], bytes: Vec<u8>| [mark, &bytes].concat();
            let little = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for saved in [
                text.clone().into_bytes(),
                of(UTF_8_MARK, text.clone().into_bytes()),
                of(UTF_16_LE_MARK, little),
                of(UTF_16_BE_MARK, big),
            ] {
                prop_assert_eq!(to_utf_8(&saved), text.as_bytes());
            }
        }
    }
}
