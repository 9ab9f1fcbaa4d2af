//! A string or list that many records can share.

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

/// A string or list behind one pointer. Clones share the value until one of them changes it. An
/// empty value needs no allocation.
#[derive(Clone, Default)]
pub struct Shared<T>(Option<Arc<T>>);

/// What [`Shared`] can hold.
pub trait Shareable: Clone + Default + PartialEq + 'static {
    /// The empty value.
    const EMPTY: &'static Self;

    /// Frees spare capacity.
    fn shrink(&mut self);
}

impl Shareable for String {
    const EMPTY: &'static Self = &Self::new();

    fn shrink(&mut self) {
        self.shrink_to_fit();
    }
}

impl<T: Clone + PartialEq + 'static> Shareable for Vec<T> {
    const EMPTY: &'static Self = &Self::new();

    fn shrink(&mut self) {
        self.shrink_to_fit();
    }
}

impl<T: Shareable> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_deref().unwrap_or(T::EMPTY)
    }
}

impl<T: Shareable> DerefMut for Shared<T> {
    fn deref_mut(&mut self) -> &mut T {
        Arc::make_mut(self.0.get_or_insert_default())
    }
}

impl<T: Shareable> From<T> for Shared<T> {
    fn from(value: T) -> Self {
        Self((value != *T::EMPTY).then(|| Arc::new(value)))
    }
}

impl From<&str> for Shared<String> {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl<T: Clone + PartialEq + 'static> FromIterator<T> for Shared<Vec<T>> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        Vec::from_iter(items).into()
    }
}

impl<'a, T: Clone + PartialEq + 'static> IntoIterator for &'a Shared<Vec<T>> {
    type Item = &'a T;
    type IntoIter = std::slice::Iter<'a, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<T: Shareable> PartialEq for Shared<T> {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq::<T>(&**self, &**other) || **self == **other
    }
}

impl<T: Shareable + fmt::Debug> fmt::Debug for Shared<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}

impl fmt::Display for Shared<String> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self)
    }
}
