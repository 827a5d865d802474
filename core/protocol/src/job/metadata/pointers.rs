//! Defines the pointer types that keep the fields of a job small and cheap to count.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use serde::Serialize;

/// A struct that can be borrowed with all its fields unset.
pub trait Empty: 'static {
    /// The value whose fields are all unset.
    const EMPTY: &'static Self;
}

/// Fields that most jobs leave unset. They are allocated by the first write.
#[derive(Debug, Clone, Default)]
pub struct Sparse<T>(pub(super) Option<Box<T>>);

impl<T: Empty> Deref for Sparse<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        self.0.as_deref().unwrap_or(T::EMPTY)
    }
}

impl<T: Empty + Default> DerefMut for Sparse<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_default()
    }
}

impl<T: Empty + PartialEq> PartialEq for Sparse<T> {
    fn eq(&self, other: &Sparse<T>) -> bool {
        **self == **other
    }
}

impl<T: Empty + Eq> Eq for Sparse<T> {}

/// A value with the JSON text that it is stored as, so that counting and storing need no serialisation. It
/// is cheap to clone.
#[derive(Debug, Clone)]
pub struct Json<T>(Arc<(T, String)>);

impl<T: Serialize> Json<T> {
    /// Serialises a value.
    pub fn new(value: T) -> Json<T> {
        let text = serde_json::to_string(&value).expect("the keys of all maps are strings");
        Json::with_text(value, text)
    }
}

impl<T> Json<T> {
    pub(crate) fn with_text(value: T, text: String) -> Json<T> {
        Json(Arc::new((value, text)))
    }

    pub(super) fn text(&self) -> &str {
        &self.0.1
    }
}

impl<T> Deref for Json<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.0
    }
}

impl<T> PartialEq for Json<T> {
    fn eq(&self, other: &Json<T>) -> bool {
        self.text() == other.text()
    }
}

impl<T> Eq for Json<T> {}
