//! The `extFields` of a header: a short list of text pairs that share the frame's buffer.

use bytestring::ByteString;

use crate::header::FieldSink;

/// Pairs of texts in wire order. Lookups are linear, because a header has at most about twenty fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExtFields(Vec<(ByteString, ByteString)>);

impl ExtFields {
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&ByteString> {
        self.0.iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    #[must_use]
    pub fn with_capacity(fields: usize) -> Self {
        Self(Vec::with_capacity(fields))
    }

    /// Adds a pair. The caller ensures that the key is new.
    pub fn push(&mut self, key: impl Into<ByteString>, value: impl Into<ByteString>) {
        self.0.push((key.into(), value.into()));
    }

    /// Removes every pair with this key.
    pub fn remove(&mut self, key: &str) {
        self.0.retain(|(name, _)| name != key);
    }

    pub fn iter(&self) -> impl Iterator<Item = (&ByteString, &ByteString)> {
        self.0.iter().map(|(key, value)| (key, value))
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl FieldSink for ExtFields {
    fn text(&mut self, name: &'static str, value: &ByteString) {
        self.push(ByteString::from_static(name), value.clone());
    }

    fn digits(&mut self, name: &'static str, digits: &str) {
        self.push(ByteString::from_static(name), digits);
    }
}

impl FromIterator<(ByteString, ByteString)> for ExtFields {
    fn from_iter<I: IntoIterator<Item = (ByteString, ByteString)>>(pairs: I) -> Self {
        Self(pairs.into_iter().collect())
    }
}
