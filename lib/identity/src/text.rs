//! Text files in the encodings in which Windows programs save them.

use std::borrow::Cow;

use encoding_rs::Encoding;

/// The text as UTF-8 without a byte-order mark. Text in UTF-16 is recognised by its byte-order
/// mark. Any other input is returned unchanged, so that its parser reports what is wrong.
#[must_use]
pub fn to_utf_8(text: &[u8]) -> Cow<'_, [u8]> {
    let decoded = Encoding::for_bom(text).and_then(|(encoding, mark_len)| {
        encoding.decode_without_bom_handling_and_without_replacement(&text[mark_len..])
    });
    match decoded {
        Some(Cow::Borrowed(decoded)) => decoded.as_bytes().into(),
        Some(Cow::Owned(decoded)) => decoded.into_bytes().into(),
        None => text.into(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn to_utf_8_damaged_text_is_unchanged() {
        for text in [
            &b"\xff\xfea"[..],
            b"\xff\xfe\x00\xd8",
            b"\xfe\xff\xd8\x00",
            b"\xef\xbb\xbf\xff",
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
                of(b"\xef\xbb\xbf", text.clone().into_bytes()),
                of(b"\xff\xfe", little),
                of(b"\xfe\xff", big),
            ] {
                prop_assert_eq!(to_utf_8(&saved), text.as_bytes());
            }
        }
    }
}
