//! Typed headers: the `extFields` of each request and response, under Apache's field names.
//!
//! Reading is lenient: it ignores unknown fields and requires only those that a handler needs. Writing is strict.

mod admin;
mod auth;
mod client;
mod control;
mod controller;
mod inspect;
mod lite;
mod namesrv;
mod offset;
mod pop;
mod pull;
mod recall;
mod replication;
mod send;
mod transaction;

use bytestring::ByteString;

use crate::ext::ExtFields;
use crate::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use crate::java;

pub use admin::*;
pub use auth::*;
pub use client::*;
pub use control::*;
pub use controller::*;
pub use inspect::*;
pub use lite::*;
pub use namesrv::*;
pub use offset::*;
pub use pop::*;
pub use pull::*;
pub use recall::*;
pub use replication::*;
pub use send::*;
pub use transaction::*;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    #[error("the header lacks {0}")]
    Missing(&'static str),
    #[error("the header's {field} is not {expected}: {value:?}")]
    Malformed { field: &'static str, expected: &'static str, value: ByteString },
}

pub trait Header: Sized {
    fn decode(ext: &ExtFields) -> Result<Self, HeaderError>;
    fn encode(&self, fields: &mut impl FieldSink);
}

/// The destination of a header: a list of fields, or a frame.
pub trait FieldSink {
    fn text(&mut self, name: &'static str, value: &ByteString);
    fn digits(&mut self, name: &'static str, digits: &str);
}

/// Passes the decimal form to `then` without an allocation.
pub(crate) fn with_digits<R>(number: i128, then: impl FnOnce(&str) -> R) -> R {
    let mut buffer = [0; 21];
    let mut at = buffer.len();
    let mut rest = u64::try_from(number.unsigned_abs()).expect("numbers on the wire have 64 bits");
    loop {
        at -= 1;
        buffer[at] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    if number < 0 {
        at -= 1;
        buffer[at] = b'-';
    }
    then(std::str::from_utf8(&buffer[at..]).expect("digits are ASCII"))
}

/// A value that is sent as text.
trait FieldValue: Sized {
    const EXPECTED: &'static str;
    fn read(text: &ByteString) -> Option<Self>;
    fn write(&self, name: &'static str, fields: &mut impl FieldSink);
}

impl FieldValue for ByteString {
    const EXPECTED: &'static str = "text";
    fn read(text: &ByteString) -> Option<Self> {
        Some(text.clone())
    }
    fn write(&self, name: &'static str, fields: &mut impl FieldSink) {
        fields.text(name, self);
    }
}

impl FieldValue for bool {
    const EXPECTED: &'static str = "true or false";
    fn read(text: &ByteString) -> Option<Self> {
        Some(java::boolean(text))
    }
    fn write(&self, name: &'static str, fields: &mut impl FieldSink) {
        fields.text(name, &ByteString::from_static(if *self { "true" } else { "false" }));
    }
}

macro_rules! number_values {
    ($($type:ty: |$number:ident| $primitive:expr),+ $(,)?) => {$(
        impl FieldValue for $type {
            const EXPECTED: &'static str = concat!("a number (", stringify!($type), ")");
            fn read(text: &ByteString) -> Option<Self> {
                text.parse().ok()
            }
            fn write(&self, name: &'static str, fields: &mut impl FieldSink) {
                let $number = self;
                with_digits(i128::from($primitive), |digits| fields.digits(name, digits));
            }
        }
    )+};
}
number_values!(
    i32: |number| *number,
    i64: |number| *number,
    u32: |number| *number,
    u64: |number| *number,
    LogOffset: |number| number.0,
    QueueId: |number| number.0,
    QueueOffset: |number| number.0,
    UnixMillis: |number| number.0,
);

/// A header's field: a required or an optional value.
trait Field: Sized {
    fn get(text: Option<&ByteString>, name: &'static str) -> Result<Self, HeaderError>;
    fn put(&self, fields: &mut impl FieldSink, name: &'static str);
}

impl<V: FieldValue> Field for V {
    fn get(text: Option<&ByteString>, name: &'static str) -> Result<Self, HeaderError> {
        let text = text.ok_or(HeaderError::Missing(name))?;
        V::read(text).ok_or_else(|| malformed::<V>(name, text))
    }
    fn put(&self, fields: &mut impl FieldSink, name: &'static str) {
        self.write(name, fields);
    }
}

impl<V: FieldValue> Field for Option<V> {
    fn get(text: Option<&ByteString>, name: &'static str) -> Result<Self, HeaderError> {
        let Some(text) = text else { return Ok(None) };
        match V::read(text) {
            Some(value) => Ok(Some(value)),
            None if is_null_text(text) => Ok(None),
            None => Err(malformed::<V>(name, text)),
        }
    }
    fn put(&self, fields: &mut impl FieldSink, name: &'static str) {
        if let Some(value) = self {
            value.put(fields, name);
        }
    }
}

/// Returns true for the texts that languages print for a missing number: `null`, `None`, `undefined`, `NaN` or nothing.
fn is_null_text(text: &str) -> bool {
    !text.bytes().any(|byte| byte.is_ascii_digit())
}

fn malformed<V: FieldValue>(field: &'static str, value: &ByteString) -> HeaderError {
    HeaderError::Malformed { field, expected: V::EXPECTED, value: value.clone() }
}

/// Finds the text of each field in one pass. The first field of a name counts.
macro_rules! read_fields {
    ($ext:expr, $($field:ident: $wire:literal),* $(,)?) => {
        $(let mut $field: Option<&bytestring::ByteString> = None;)*
        for (key, value) in $ext.iter() {
            match &**key {
                $($wire => $field = $field.or(Some(value)),)*
                _ => {}
            }
        }
    };
}
use read_fields;

/// Reads one field. With a default it may be absent.
macro_rules! get_field {
    ($field:ident, $wire:literal) => {
        $crate::header::Field::get($field, $wire)?
    };
    ($field:ident, $wire:literal, $default:expr) => {
        <Option<_> as $crate::header::Field>::get($field, $wire)?.unwrap_or($default)
    };
}
use get_field;

/// Declares headers: `field: Type = "wireName"`. `Option` fields may be absent. Others are required, unless `or value`
/// gives Apache's default.
macro_rules! headers {
    ($($(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty = $wire:literal $(or $default:expr)?),* $(,)? })+) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct $name { $($(#[$field_doc])* pub $field: $type),* }

        impl $crate::header::Header for $name {
            #[allow(unused_variables, reason = "a header may have no fields")]
            fn decode(ext: &$crate::ext::ExtFields) -> Result<Self, $crate::header::HeaderError> {
                $crate::header::read_fields!(ext, $($field: $wire),*);
                Ok(Self { $($field: $crate::header::get_field!($field, $wire $(, $default)?)),* })
            }
            #[allow(unused_variables, reason = "a header may have no fields")]
            fn encode(&self, fields: &mut impl $crate::header::FieldSink) {
                $($crate::header::Field::put(&self.$field, fields, $wire);)*
            }
        }
    )+};
}
use headers;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_malformed_fields_are_named() {
        let ext = |pairs: &[(&'static str, &'static str)]| -> ExtFields {
            pairs.iter().map(|(k, v)| (ByteString::from_static(k), ByteString::from_static(v))).collect()
        };
        assert_eq!(GetMinOffset::decode(&ext(&[("topic", "t")])), Err(HeaderError::Missing("queueId")));
        let error = GetMinOffset::decode(&ext(&[("topic", "t"), ("queueId", "-1")])).expect_err("no queue");
        assert_eq!(error.to_string(), "the header's queueId is not a number (QueueId): \"-1\"");
        assert!(GetMinOffset::decode(&ext(&[("x", "y"), ("queueId", "3"), ("topic", "t")])).is_ok());
    }

    #[test]
    fn the_short_names_of_send_v2_carry_the_same_header() {
        let header = SendMessage { bname: Some("b".into()), ..SendMessage::new("g".into(), "t".into()) };
        let mut long = ExtFields::default();
        let mut short = ExtFields::default();
        header.encode(&mut long);
        header.encode_v2(&mut short);
        assert_eq!(SendMessage::decode(&long), Ok(header.clone()));
        assert_eq!(SendMessage::decode_v2(&short), Ok(header));
        assert!(short.iter().all(|(key, _)| key.len() == 1));
    }
}
