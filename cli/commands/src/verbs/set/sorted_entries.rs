//! Sorts the entries of an export into the order of identities.
//!
//! Servers have no index for that order. Memory holds only what the sort needs: the entries themselves
//! wait in a temporary file if there are many.

use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};

use chancery_api::chancery::set::v1::{ListObjectsResponse, Object};
use prost::Message as _;
use tempfile::SpooledTempFile;

/// About 100,000 entries need no file.
const MEMORY_MAX: usize = 16 << 20;

pub(super) struct SortedEntries {
    keys: Vec<Key>,
    /// The encoded entries.
    file: SpooledTempFile,
}

/// Its first two fields are the order of identities.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    position: u64,
    id: Box<str>,
    set: usize,
    /// Where the entry is in the file.
    start: u64,
    length: usize,
}

impl SortedEntries {
    pub(super) fn new() -> Self {
        Self {
            keys: Vec::new(),
            file: SpooledTempFile::new(MEMORY_MAX),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.keys.len()
    }

    /// Adds a page of entries. `set` is the caller's number for their set.
    pub(super) fn add(&mut self, set: usize, page: ListObjectsResponse) -> io::Result<()> {
        let (end, mut bytes) = (self.file.stream_position()?, Vec::new());
        let mut positions = page.positions.into_iter();
        for (id, object) in page.names.into_iter().zip(page.objects) {
            let encoded = object.encode_to_vec();
            self.keys.push(Key {
                position: positions.next().unwrap_or(0),
                id: id.into(),
                set,
                start: end + bytes.len() as u64,
                length: encoded.len(),
            });
            bytes.extend(encoded);
        }
        self.file.write_all(&bytes)
    }

    /// Each entry with the number of its set.
    pub(super) fn finish(self) -> impl Iterator<Item = io::Result<(usize, Object)>> {
        let Self { mut keys, mut file } = self;
        keys.sort_unstable();
        keys.into_iter().map(move |key| {
            let mut bytes = vec![0; key.length];
            file.seek(SeekFrom::Start(key.start))?;
            file.read_exact(&mut bytes)?;
            let object = Object::decode(bytes.as_slice()).map_err(io::Error::other)?;
            Ok((key.set, object))
        })
    }
}

#[cfg(test)]
mod tests {
    use chancery_api::chancery::set::v1::object::Object as Message;
    use chancery_api::spire::api::types::Entry;

    use super::*;

    /// Three of them are too large for the memory.
    fn entry(id: &str) -> Object {
        let entry = Entry {
            hint: id.repeat(MEMORY_MAX / 2),
            ..Entry::default()
        };
        Object {
            object: Some(Message::Entry(entry)),
        }
    }

    #[test]
    fn finish_sorts_by_position_then_by_id() -> io::Result<()> {
        let page = |ids: &[&str], positions: &[u64]| ListObjectsResponse {
            revision: 1,
            names: ids.iter().map(ToString::to_string).collect(),
            objects: ids.iter().copied().map(entry).collect(),
            positions: positions.to_vec(),
        };
        let mut entries = SortedEntries::new();
        entries.add(0, page(&["a"], &[9]))?;
        entries.add(1, page(&["b", "z"], &[7, 0]))?;
        entries.add(2, page(&["y"], &[]))?;
        assert!(entries.file.is_rolled());

        let sorted = entries.finish().collect::<io::Result<Vec<_>>>()?;
        let expected = [(2, "y"), (1, "z"), (1, "b"), (0, "a")];
        let is_expected = sorted == expected.map(|(set, id)| (set, entry(id)));
        assert!(is_expected);
        Ok(())
    }
}
