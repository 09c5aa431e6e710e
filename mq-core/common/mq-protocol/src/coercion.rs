//! Reads JSON as fastjson does: converts a value of another type to the type of the field.
//!
//! Clients in other languages write `0` for `false`, `"7"` for `7`, an enum's index for its name, and `null` for an
//! empty list. [`CoercingDeserializer`] wraps the JSON parser, so that one rule per type holds for all bodies.
//! `tests/spellings/` records how Apache RocketMQ 5.5 reads each spelling.

use std::marker::PhantomData;
use std::{fmt, iter};

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Unexpected, Visitor,
};

/// Reads a complete JSON text.
pub(crate) fn from_str<'de, T: Deserialize<'de>>(json: &'de str) -> Result<T, serde_json::Error> {
    let mut parser = serde_json::Deserializer::from_str(json);
    let value = T::deserialize(CoercingDeserializer(&mut parser))?;
    parser.end()?;
    Ok(value)
}

/// Reads one value of a JSON text that the caller parses by hand.
pub(crate) fn value<T>() -> CoercingSeed<PhantomData<T>> {
    CoercingSeed(PhantomData)
}

/// Wraps a parser so that its values are converted to the type that the reader expects.
struct CoercingDeserializer<D>(D);

/// Reads a value of any type and lets a visitor of this module convert it.
macro_rules! coerce {
    ($($method:ident => $visitor:ident),+ $(,)?) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
            self.0.deserialize_any($visitor(visitor))
        }
    )+};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for CoercingDeserializer<D> {
    type Error = D::Error;

    coerce! {
        deserialize_bool => BooleanVisitor,
        deserialize_i8 => NumberVisitor,
        deserialize_i16 => NumberVisitor,
        deserialize_i32 => NumberVisitor,
        deserialize_i64 => NumberVisitor,
        deserialize_u8 => NumberVisitor,
        deserialize_u16 => NumberVisitor,
        deserialize_u32 => NumberVisitor,
        deserialize_u64 => NumberVisitor,
        deserialize_str => StringVisitor,
        deserialize_string => StringVisitor,
        deserialize_seq => ListVisitor,
        deserialize_map => ObjectVisitor,
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.deserialize_map(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.0.deserialize_enum(name, variants, visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.0.deserialize_option(CoercingInnerVisitor(visitor))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value, D::Error> {
        self.0.deserialize_newtype_struct(name, CoercingInnerVisitor(visitor))
    }

    serde::forward_to_deserialize_any! {
        i128 u128 f32 f64 char bytes byte_buf unit unit_struct tuple tuple_struct identifier ignored_any
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.0.deserialize_any(visitor)
    }
}

macro_rules! expects_what_its_reader_expects {
    () => {
        type Value = V::Value;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            self.0.expecting(f)
        }
    };
}

/// Continues the conversion inside an option or a newtype.
struct CoercingInnerVisitor<V>(V);

impl<'de, V: Visitor<'de>> Visitor<'de> for CoercingInnerVisitor<V> {
    expects_what_its_reader_expects!();

    fn visit_unit<E: Error>(self) -> Result<V::Value, E> {
        self.0.visit_unit()
    }
    fn visit_none<E: Error>(self) -> Result<V::Value, E> {
        self.0.visit_none()
    }
    fn visit_some<D: Deserializer<'de>>(self, value: D) -> Result<V::Value, D::Error> {
        self.0.visit_some(CoercingDeserializer(value))
    }
    fn visit_newtype_struct<D: Deserializer<'de>>(self, value: D) -> Result<V::Value, D::Error> {
        self.0.visit_newtype_struct(CoercingDeserializer(value))
    }
}

struct BooleanVisitor<V>(V);

impl<'de, V: Visitor<'de>> Visitor<'de> for BooleanVisitor<V> {
    expects_what_its_reader_expects!();

    fn visit_bool<E: Error>(self, value: bool) -> Result<V::Value, E> {
        self.0.visit_bool(value)
    }
    fn visit_i64<E: Error>(self, value: i64) -> Result<V::Value, E> {
        self.0.visit_bool(value == -1)
    }
    fn visit_u64<E: Error>(self, value: u64) -> Result<V::Value, E> {
        self.0.visit_bool(value == 1)
    }
    fn visit_f64<E: Error>(self, _: f64) -> Result<V::Value, E> {
        self.0.visit_bool(false)
    }
    fn visit_str<E: Error>(self, text: &str) -> Result<V::Value, E> {
        let is_one_of = |known: &[&str]| known.iter().any(|known| known.eq_ignore_ascii_case(text));
        if is_one_of(&["true", "1", "y"]) {
            self.0.visit_bool(true)
        } else if is_one_of(&["false", "0", "n", "", "null"]) {
            self.0.visit_bool(false)
        } else {
            Err(E::invalid_value(Unexpected::Str(text), &self))
        }
    }
    fn visit_unit<E: Error>(self) -> Result<V::Value, E> {
        self.0.visit_bool(false)
    }
}

struct NumberVisitor<V>(V);

impl<'de, V: Visitor<'de>> Visitor<'de> for NumberVisitor<V> {
    expects_what_its_reader_expects!();

    fn visit_bool<E: Error>(self, value: bool) -> Result<V::Value, E> {
        self.0.visit_u64(value.into())
    }
    fn visit_i64<E: Error>(self, value: i64) -> Result<V::Value, E> {
        self.0.visit_i64(value)
    }
    fn visit_u64<E: Error>(self, value: u64) -> Result<V::Value, E> {
        self.0.visit_u64(value)
    }
    /// Truncates the fraction.
    fn visit_f64<E: Error>(self, value: f64) -> Result<V::Value, E> {
        let whole = value as i64;
        if whole == i64::MAX { Err(E::invalid_value(Unexpected::Float(value), &self)) } else { self.0.visit_i64(whole) }
    }
    fn visit_str<E: Error>(self, text: &str) -> Result<V::Value, E> {
        if matches!(text, "" | "null" | "false") {
            return self.visit_unit();
        }
        if text == "true" {
            return self.visit_bool(true);
        }
        if let Ok(number) = text.parse() {
            return self.0.visit_i64(number);
        }
        match text.parse::<f64>() {
            Ok(number) if number.is_finite() => self.visit_f64(number),
            _ => Err(E::invalid_value(Unexpected::Str(text), &self)),
        }
    }
    fn visit_unit<E: Error>(self) -> Result<V::Value, E> {
        self.0.visit_u64(0)
    }
}

struct StringVisitor<V>(V);

impl<'de, V: Visitor<'de>> Visitor<'de> for StringVisitor<V> {
    expects_what_its_reader_expects!();

    fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<V::Value, E> {
        self.0.visit_borrowed_str(text)
    }
    fn visit_str<E: Error>(self, text: &str) -> Result<V::Value, E> {
        self.0.visit_str(text)
    }
    fn visit_bool<E: Error>(self, value: bool) -> Result<V::Value, E> {
        self.0.visit_string(value.to_string())
    }
    fn visit_i64<E: Error>(self, value: i64) -> Result<V::Value, E> {
        self.0.visit_string(value.to_string())
    }
    fn visit_u64<E: Error>(self, value: u64) -> Result<V::Value, E> {
        self.0.visit_string(value.to_string())
    }
    fn visit_f64<E: Error>(self, value: f64) -> Result<V::Value, E> {
        self.0.visit_string(value.to_string())
    }
    fn visit_unit<E: Error>(self) -> Result<V::Value, E> {
        self.0.visit_borrowed_str("")
    }
}

struct ListVisitor<V>(V);

impl<'de, V: Visitor<'de>> Visitor<'de> for ListVisitor<V> {
    expects_what_its_reader_expects!();

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<V::Value, A::Error> {
        self.0.visit_seq(CoercingAccess(list))
    }
    fn visit_str<E: Error>(self, text: &str) -> Result<V::Value, E> {
        if text.is_empty() { self.visit_unit() } else { Err(E::invalid_type(Unexpected::Str(text), &self)) }
    }
    /// Lua has only one kind of table, and writes an empty list as `{}`.
    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<V::Value, A::Error> {
        match object.next_key::<IgnoredAny>()? {
            None => self.visit_unit(),
            Some(_) => Err(A::Error::invalid_type(Unexpected::Map, &self)),
        }
    }
    fn visit_unit<E: Error>(self) -> Result<V::Value, E> {
        self.0.visit_seq(SeqDeserializer::<_, E>::new(iter::empty::<()>()))
    }
}

struct ObjectVisitor<V>(V);

impl<'de, V: Visitor<'de>> Visitor<'de> for ObjectVisitor<V> {
    expects_what_its_reader_expects!();

    fn visit_map<A: MapAccess<'de>>(self, object: A) -> Result<V::Value, A::Error> {
        self.0.visit_map(CoercingAccess(object))
    }
    fn visit_str<E: Error>(self, text: &str) -> Result<V::Value, E> {
        if text.is_empty() { self.visit_unit() } else { Err(E::invalid_type(Unexpected::Str(text), &self)) }
    }
    /// PHP has only one kind of array, and writes an empty object as `[]`.
    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<V::Value, A::Error> {
        match list.next_element::<IgnoredAny>()? {
            None => self.visit_unit(),
            Some(_) => Err(A::Error::invalid_type(Unexpected::Seq, &self)),
        }
    }
    fn visit_unit<E: Error>(self) -> Result<V::Value, E> {
        self.0.visit_map(MapDeserializer::<_, E>::new(iter::empty::<((), ())>()))
    }
}

/// The elements of a list, or the entries of an object.
struct CoercingAccess<A>(A);

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for CoercingAccess<A> {
    type Error = A::Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, element: T) -> Result<Option<T::Value>, A::Error> {
        self.0.next_element_seed(CoercingSeed(element))
    }
    fn size_hint(&self) -> Option<usize> {
        self.0.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for CoercingAccess<A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, key: K) -> Result<Option<K::Value>, A::Error> {
        self.0.next_key_seed(key)
    }
    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, value: T) -> Result<T::Value, A::Error> {
        self.0.next_value_seed(CoercingSeed(value))
    }
    fn size_hint(&self) -> Option<usize> {
        self.0.size_hint()
    }
}

pub(crate) struct CoercingSeed<T>(T);

impl<'de, T: DeserializeSeed<'de>> DeserializeSeed<'de> for CoercingSeed<T> {
    type Value = T::Value;

    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<T::Value, D::Error> {
        self.0.deserialize(CoercingDeserializer(value))
    }
}

/// Declares a Java enum with its wire names, in Java's order. Reads a name in any case, or an index. Every other text
/// and null become the variant behind `else`.
macro_rules! java_enum {
    (
        $(#[$doc:meta])*
        $name:ident else $default:ident { $($(#[$variant_doc:meta])* $variant:ident = $text:literal),+ $(,)? }
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
        pub enum $name { $($(#[$variant_doc])* #[serde(rename = $text)] $variant),+ }

        impl Default for $name {
            fn default() -> Self {
                Self::$default
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let names = $crate::coercion::VariantIndexVisitor(&[$($text),+]);
                let index = deserializer.deserialize_any(names)?;
                Ok(index.map_or(Self::$default, |index| [$(Self::$variant),+][index]))
            }
        }
    };
}
pub(crate) use java_enum;

/// Reads the index of an enum's variant. `None` if the text is not a name.
pub(crate) struct VariantIndexVisitor(pub(crate) &'static [&'static str]);

impl Visitor<'_> for VariantIndexVisitor {
    type Value = Option<usize>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "one of {}", self.0.join(", "))
    }
    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        if let Ok(index) = text.parse::<usize>() {
            return Ok(Some(index).filter(|index| *index < self.0.len()));
        }
        let letters = |name: &str| name.replace(['_', '-'], "").to_ascii_lowercase();
        let wanted = letters(text);
        Ok(self.0.iter().position(|name| *name == text || letters(name) == wanted))
    }
    fn visit_u64<E: Error>(self, index: u64) -> Result<Self::Value, E> {
        let known = usize::try_from(index).ok().filter(|index| *index < self.0.len());
        known.map(Some).ok_or_else(|| E::invalid_value(Unexpected::Unsigned(index), &self))
    }
    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(None)
    }
}
