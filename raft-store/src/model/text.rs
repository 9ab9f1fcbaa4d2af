//! A string that needs no allocation if it is short.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;

/// Enough for a UUID. With its length and the tag, a [`Text`] takes 40 bytes.
pub(super) const INLINE_MAX: usize = 38;

/// An immutable string that keeps up to 38 bytes inside itself.
#[derive(Clone, PartialEq, Eq)]
pub struct Text(Storage);

/// Each string has one form, so equal strings have equal storage.
#[derive(Clone, PartialEq, Eq)]
enum Storage {
    /// The length, and the bytes followed by zeros.
    Inline(u8, [u8; INLINE_MAX]),
    Heap(Box<str>),
}

impl Text {
    /// The string.
    #[inline]
    pub fn as_str(&self) -> &str {
        match &self.0 {
            // The bytes were copied from a string, so the check cannot fail.
            Storage::Inline(..) => str::from_utf8(self.as_bytes()).unwrap_or_default(),
            Storage::Heap(text) => text,
        }
    }

    /// The bytes of the string. This is faster than [`Self::as_str`], which checks them.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Storage::Inline(length, bytes) => &bytes[..usize::from(*length)],
            Storage::Heap(text) => text.as_bytes(),
        }
    }
}

impl Default for Text {
    fn default() -> Self {
        Self(Storage::Inline(0, [0; INLINE_MAX]))
    }
}

impl Deref for Text {
    type Target = str;

    #[inline]
    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl Borrow<str> for Text {
    fn borrow(&self) -> &str {
        self
    }
}

impl From<&str> for Text {
    fn from(text: &str) -> Self {
        let mut bytes = [0; INLINE_MAX];
        let Some(used) = bytes.get_mut(..text.len()) else {
            return Self(Storage::Heap(text.into()));
        };
        used.copy_from_slice(text.as_bytes());
        Self(Storage::Inline(text.len() as u8, bytes))
    }
}

impl From<String> for Text {
    fn from(text: String) -> Self {
        match text.len() {
            ..=INLINE_MAX => text.as_str().into(),
            _ => Self(Storage::Heap(text.into())),
        }
    }
}

impl From<Text> for String {
    fn from(text: Text) -> Self {
        text.as_str().into()
    }
}

impl Ord for Text {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_bytes().cmp(other.as_bytes())
    }
}

impl PartialOrd for Text {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Hash for Text {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self)
    }
}

macro_rules! compare_bytes {
    ($($one:ty, $other:ty;)*) => {$(
        impl PartialEq<$other> for $one {
            #[inline]
            fn eq(&self, other: &$other) -> bool {
                self.as_bytes() == other.as_bytes()
            }
        }

        impl PartialEq<$one> for $other {
            #[inline]
            fn eq(&self, other: &$one) -> bool {
                self.as_bytes() == other.as_bytes()
            }
        }
    )*};
}

compare_bytes! {
    Text, str;
    Text, &str;
    Text, String;
    super::Shared<String>, str;
    super::Shared<String>, &str;
    super::Shared<String>, String;
}
