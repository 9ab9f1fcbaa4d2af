//! Reads a stream as UTF-8, by the rules of [`chancery_identity::text::to_utf_8`].

use std::collections::VecDeque;
use std::io::{self, BufRead as _, BufReader, Cursor, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

/// Most bytes that are decoded at a time.
const DECODED_BYTES_MAX: usize = 16 << 10;

/// The text of `reader` as UTF-8 without a byte-order mark. UTF-16 is recognised by its mark. Other bytes do not
/// change, so that their parser reports what is wrong.
///
/// # Errors
/// The first bytes cannot be read.
pub fn reader<'a>(mut reader: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut start = Vec::new();
    reader.by_ref().take(3).read_to_end(&mut start)?;
    let (encoding, mark_bytes) = Encoding::for_bom(&start).unwrap_or((UTF_8, 0));
    let text = Cursor::new(start.split_off(mark_bytes)).chain(reader);
    if encoding == UTF_8 {
        return Ok(Box::new(text));
    }
    Ok(Box::new(FromUtf16 {
        source: BufReader::new(text),
        decoder: Some(encoding.new_decoder_without_bom_handling()),
        decoded: VecDeque::new(),
    }))
}

/// Invalid text is an error: a replacement character would silently change a selector or a name.
struct FromUtf16<R> {
    source: BufReader<R>,
    /// `None` after the end of the source.
    decoder: Option<Decoder>,
    decoded: VecDeque<u8>,
}

impl<R: Read> Read for FromUtf16<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.decoded.is_empty()
            && let Some(decoder) = &mut self.decoder
        {
            let bytes = self.source.fill_buf()?;
            let is_last = bytes.is_empty();
            let mut text = String::with_capacity(DECODED_BYTES_MAX);
            let (result, read) =
                decoder.decode_to_string_without_replacement(bytes, &mut text, is_last);
            self.source.consume(read);
            if is_last {
                self.decoder = None;
            }
            if let DecoderResult::Malformed(..) = result {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "it begins like UTF-16, but has an incomplete character; save it as UTF-8",
                ));
            }
            self.decoded = text.into_bytes().into();
        }
        self.decoded.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(bytes: &[u8]) -> io::Result<String> {
        io::read_to_string(reader(bytes)?)
    }

    proptest! {
        #[test]
        fn reader_every_encoding_gives_the_same_text(text in "[^\u{feff}]{0,40}") {
            let marked = format!("\u{feff}{text}");
            let in_utf_16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
            let files: [Vec<u8>; 4] = [
                text.clone().into(),
                marked.clone().into(),
                in_utf_16(u16::to_le_bytes),
                in_utf_16(u16::to_be_bytes),
            ];
            for file in files {
                prop_assert_eq!(&read(&file).unwrap(), &text);
            }
        }
    }

    #[test]
    fn reader_characters_across_the_ends_of_buffers_are_whole() {
        let text = "a\u{1f511}\u{20ac}\u{20ac}".repeat(DECODED_BYTES_MAX);
        let marked = format!("\u{feff}{text}");
        let file = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
        assert_eq!(read(&file).unwrap(), text);
    }

    #[test]
    fn reader_incomplete_utf_16_fails() {
        let half_a_unit = &b"\xff\xfea"[..];
        for file in [half_a_unit, b"\xff\xfe\x00\xd8", b"\xff\xfe\x00\xd8a\x00"] {
            assert!(read(file).unwrap_err().to_string().contains("UTF-16"));
        }
    }
}
