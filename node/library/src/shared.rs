//! Immutable texts and lists that are cloned without a copy. A transfer may have millions of files, and their paths and
//! attributes are needed in many places at once.

use std::{
    cmp::Ordering,
    fmt,
    hash::{Hash, Hasher},
    ops::Deref,
    sync::Arc,
};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A slice of a reference-counted text of less than 4 GiB. It is compared and encoded like a string.
#[derive(Clone)]
pub(crate) struct SharedStr {
    text: Arc<str>,
    start: u32,
    end: u32,
}

/// A reference-counted list. It is compared and encoded like a `Vec`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SharedList<T>(Arc<Vec<T>>);

impl SharedStr {
    /// The rest after the first `bytes` bytes; empty if there are fewer.
    pub(crate) fn after(&self, bytes: usize) -> Self {
        Self { start: self.start + bytes.min(self.len()) as u32, ..self.clone() }
    }

    /// Moves `slices`, which have less than 4 GiB together, into one allocation.
    pub(crate) fn pack(slices: Vec<&mut Self>) {
        let text: Arc<str> = slices.iter().map(|slice| slice.as_str()).collect::<String>().into();
        let mut start = 0;
        for slice in slices {
            let end = start + slice.len() as u32;
            *slice = Self { text: Arc::clone(&text), start, end };
            start = end;
        }
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.text[self.start as usize..self.end as usize]
    }
}

impl From<&str> for SharedStr {
    fn from(text: &str) -> Self {
        Self { text: text.into(), start: 0, end: text.len() as u32 }
    }
}

impl Deref for SharedStr {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl PartialEq for SharedStr {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for SharedStr {}

impl PartialOrd for SharedStr {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for SharedStr {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_str().cmp(other)
    }
}

impl Hash for SharedStr {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

impl fmt::Debug for SharedStr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

impl Serialize for SharedStr {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self)
    }
}

impl<'de> Deserialize<'de> for SharedStr {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(String::deserialize(deserializer)?.as_str().into())
    }
}

impl<T> SharedList<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl<T> Default for SharedList<T> {
    fn default() -> Self {
        Vec::new().into()
    }
}

impl<T> From<Vec<T>> for SharedList<T> {
    fn from(items: Vec<T>) -> Self {
        Self(Arc::new(items))
    }
}

impl<T> Deref for SharedList<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl<T: Serialize> Serialize for SharedList<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.as_ref().serialize(serializer)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for SharedList<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::deserialize(deserializer).map(Self::from)
    }
}

impl serde_bytes::Serialize for SharedList<u8> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self)
    }
}

impl<'de> serde_bytes::Deserialize<'de> for SharedList<u8> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        serde_bytes::deserialize::<Vec<u8>, D>(deserializer).map(Self::from)
    }
}
