//! Entry bundles: up to 256 events, each after its length in two bytes.

use memchr::memmem;

use crate::event::{END, START, write_line};

/// Appends an event to a bundle. Returns the event.
pub(crate) fn append<'a>(bundle: &'a mut Vec<u8>, time: &str, index: u64, body: &[u8]) -> &'a [u8] {
    let start = bundle.len() + 2;
    bundle.extend([0, 0]);
    write_line(bundle, time, index, body);
    let length = u16::try_from(bundle.len() - start).expect("long events are shortened");
    bundle[start - 2..start].copy_from_slice(&length.to_be_bytes());
    &bundle[start..]
}

/// An event in a bundle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Frame<'a> {
    pub(crate) event: &'a [u8],
    /// Its length was right, and it begins and ends as events do.
    pub(crate) is_intact: bool,
}

/// The events of a bundle. After a damaged one it finds the next, because JSON has no raw line
/// breaks.
pub(crate) fn frames(bundle: &[u8]) -> Frames<'_> {
    Frames { rest: bundle }
}

pub(crate) struct Frames<'a> {
    /// At the end, an event that is still being written or was torn by a crash.
    pub(crate) rest: &'a [u8],
}

impl<'a> Iterator for Frames<'a> {
    type Item = Frame<'a>;

    fn next(&mut self) -> Option<Frame<'a>> {
        let (length, rest) = self.rest.split_first_chunk()?;
        let stated = rest.get(..usize::from(u16::from_be_bytes(*length)));
        let intact = stated.filter(|event| event.starts_with(START) && event.ends_with(END));
        let event = match intact {
            Some(event) => event,
            None => &rest[..memmem::find(rest, END)? + END.len()],
        };
        self.rest = &rest[event.len()..];
        Some(Frame {
            event,
            is_intact: intact.is_some(),
        })
    }
}
