//! Changes one field of an encoded message to an extreme value. The descriptors of the `.proto` files say which fields
//! there are, so a new field or call is fuzzed without a change here.

use std::collections::HashMap;

use mq_grpc_api::FILE_DESCRIPTOR_SET;
use prost::Message as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, encode_key, encode_varint, skip_field};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet, MethodDescriptorProto};
use rand::RngExt;
use rand::rngs::StdRng;

/// Small values of enums, the revive queue of orderly pops, and the limits of integers, nanoseconds and years.
#[rustfmt::skip]
pub(super) const NUMBERS: [i64; 18] = [
    0, 1, 2, 4, 5, -1, 999, 999_999_999, 1_000_000_000, 253_402_300_800,
    i32::MAX as i64, i32::MIN as i64, u32::MAX as i64, 1 << 32, i64::MAX / 1000, i64::MAX - 1, i64::MAX, i64::MIN,
];
#[rustfmt::skip]
const TEXTS: [&str; 16] = [
    "", " ", "\0", "a\u{2}TRAN_MSG\u{1}true", "组", "../..", "a||", "((a", "a BETWEEN 1 AND 9e999", "a@b",
    "%RETRY%", "%RETRY%other", "%DLQ%other", "%LMQ%$a$b", "TBW102", "RMQ_SYS_TRANS_HALF_TOPIC",
];
/// Lengths at the limits of names, ids and properties.
const LENGTHS: [usize; 10] = [63, 64, 120, 127, 128, 255, 256, 16_000, 32_768, 70_000];
/// More elements than any list may have.
const TOO_MANY: usize = 4097;
/// Limit of a list of repeated elements, which keeps the cases fast.
const MAX_LIST_BYTES: usize = 256 << 10;

/// The fields that lead from a request to one of its own fields, or to a field of a nested message.
pub(super) type FieldPath<'s> = Vec<&'s FieldDescriptorProto>;

#[derive(Default)]
pub(super) struct Schema {
    pub(super) methods: Vec<MethodDescriptorProto>,
    /// Keyed by the full name of their message.
    fields: HashMap<String, Vec<FieldDescriptorProto>>,
}

impl Schema {
    pub(super) fn read() -> Self {
        let mut schema = Self::default();
        for file in FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap().file {
            let package = format!(".{}", file.package());
            schema.add(&package, file.message_type);
            schema.methods.extend(file.service.into_iter().flat_map(|service| service.method));
        }
        schema
    }

    fn add(&mut self, scope: &str, messages: Vec<DescriptorProto>) {
        for message in messages {
            let name = format!("{scope}.{}", message.name());
            self.add(&name, message.nested_type);
            self.fields.insert(name, message.field);
        }
    }

    pub(super) fn paths(&self, message: &str) -> Vec<FieldPath<'_>> {
        let mut paths = Vec::new();
        for field in &self.fields[message] {
            paths.push(vec![field]);
            if field.r#type() == Type::Message {
                paths.extend(self.paths(field.type_name()).into_iter().map(|inner| [vec![field], inner].concat()));
            }
        }
        paths
    }
}

pub(super) fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())]
}

/// Removes, repeats or replaces the field at the end of `path`. It adds the messages on the way if they are missing.
pub(super) fn mutate_field(rng: &mut StdRng, message: &[u8], path: &[&FieldDescriptorProto]) -> Vec<u8> {
    let (field, inner) = path.split_first().unwrap();
    let number = field.number().cast_unsigned();
    let (others, old) = take_field(message, number);
    if !inner.is_empty() {
        return [others, delimited(number, &mutate_field(rng, old, inner))].concat();
    }
    let value = match field.r#type() {
        Type::Message => delimited(number, pick(rng, &[old, &old[..0]])),
        Type::String | Type::Bytes => delimited(number, extreme_text(rng, &String::from_utf8_lossy(old)).as_bytes()),
        Type::Float => {
            let value = pick(rng, &[f32::NAN, f32::INFINITY, -1.0]);
            [key(number, WireType::ThirtyTwoBit), value.to_le_bytes().to_vec()].concat()
        }
        _ => {
            let mut encoded = key(number, WireType::Varint);
            encode_varint(pick(rng, &NUMBERS).cast_unsigned(), &mut encoded);
            encoded
        }
    };
    let count = match field.label() {
        Label::Repeated => pick(rng, &[0, 1, 2, TOO_MANY.min(MAX_LIST_BYTES / value.len())]),
        _ => usize::from(rng.random_bool(0.9)),
    };
    [others, value.repeat(count)].concat()
}

fn extreme_text(rng: &mut StdRng, old: &str) -> String {
    match rng.random_range(0..4) {
        0 => pick(rng, &TEXTS).to_owned(),
        1 => "x".repeat(pick(rng, &LENGTHS)),
        _ => forge(rng, old),
    }
}

/// Replaces one word by a number. Spaces separate the words of a receipt handle, and dots those of a transaction id.
fn forge(rng: &mut StdRng, old: &str) -> String {
    let separator = if old.contains(' ') { " " } else { "." };
    let number = pick(rng, &NUMBERS);
    let number = if rng.random_bool(0.5) { number.to_string() } else { number.cast_unsigned().to_string() };
    let mut words: Vec<&str> = old.split(separator).collect();
    let at = rng.random_range(0..words.len());
    words[at] = &number;
    words.join(separator)
}

/// Returns a message without a field, and the content of that field if it is a text or a message.
fn take_field(mut message: &[u8], number: u32) -> (Vec<u8>, &[u8]) {
    let mut others = Vec::new();
    let mut content = &message[..0];
    while !message.is_empty() {
        let start = message;
        let (found, wire_type) = decode_key(&mut message).unwrap();
        let mut value = message;
        skip_field(wire_type, found, &mut message, DecodeContext::default()).unwrap();
        if found != number {
            others.extend_from_slice(&start[..start.len() - message.len()]);
        } else if wire_type == WireType::LengthDelimited {
            let length = decode_varint(&mut value).unwrap() as usize;
            content = &value[..length];
        }
    }
    (others, content)
}

fn key(number: u32, wire_type: WireType) -> Vec<u8> {
    let mut encoded = Vec::new();
    encode_key(number, wire_type, &mut encoded);
    encoded
}

fn delimited(number: u32, content: &[u8]) -> Vec<u8> {
    let mut encoded = key(number, WireType::LengthDelimited);
    encode_varint(content.len() as u64, &mut encoded);
    encoded.extend_from_slice(content);
    encoded
}
