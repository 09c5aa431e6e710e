//! Limits the memory of a decoded message by counting the entries of all its lists, nested ones too, before it is
//! decoded. The descriptors say which fields are lists and which are messages.

use std::collections::HashMap;
use std::sync::LazyLock;

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost::{Message, Name};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{FieldDescriptorProto, FileDescriptorSet};
use tonic::Status;

use crate::FILE_DESCRIPTOR_SET;

/// An entry of two bytes takes up to hundreds once it is decoded, so one request could otherwise take gigabytes.
const MAX_ENTRIES: usize = 1 << 16;

/// The fields of each message type by its name, such as `.apache.rocketmq.v2.Message`. It leaves out the types of map
/// entries, which have no lists.
static FIELDS: LazyLock<HashMap<String, Vec<FieldDescriptorProto>>> = LazyLock::new(|| {
    let mut fields = HashMap::new();
    for file in FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).expect("the descriptors are valid").file {
        for message in &file.message_type {
            fields.insert(format!(".{}.{}", file.package(), message.name()), message.field.clone());
        }
    }
    fields
});

/// `message` is an encoded `M`.
pub(crate) fn check_entries<M: Name>(message: &[u8]) -> Result<(), Status> {
    // Each entry takes a byte at least, so most messages need no count.
    if message.len() > MAX_ENTRIES && count_entries(&format!(".{}", M::full_name()), message) > MAX_ENTRIES {
        let text = format!("the lists of the message have over {MAX_ENTRIES} entries together; send fewer at once");
        return Err(Status::out_of_range(text));
    }
    Ok(())
}

/// Stops beyond the limit, or at a malformed field, at which decoding fails, too. No type contains itself, so the
/// recursion is shallow.
fn count_entries(type_name: &str, mut message: &[u8]) -> usize {
    let Some(fields) = FIELDS.get(type_name) else { return 0 };
    let mut entries = 0;
    while entries <= MAX_ENTRIES
        && let Some((number, content)) = next_field(&mut message)
    {
        let Some(field) = fields.iter().find(|field| field.number().cast_unsigned() == number) else { continue };
        let own = usize::from(field.label() == Label::Repeated);
        entries += match field.r#type() {
            Type::Message => own + count_entries(field.type_name(), content),
            Type::String | Type::Bytes => own,
            // A list of numbers may be packed into one field.
            _ => own.max(content.len()),
        };
    }
    entries
}

/// Returns the number and the content of the first field, and skips it. Only a field with a length has content.
fn next_field<'m>(message: &mut &'m [u8]) -> Option<(u32, &'m [u8])> {
    let (number, wire_type) = decode_key(message).ok()?;
    if wire_type != WireType::LengthDelimited {
        skip_field(wire_type, number, message, DecodeContext::default()).ok()?;
        return Some((number, &[][..]));
    }
    let length = usize::try_from(decode_varint(message).ok()?).ok()?;
    let (content, rest) = message.split_at_checked(length)?;
    *message = rest;
    Some((number, content))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v2;

    fn is_accepted<M: Name>(message: &M) -> bool {
        check_entries::<M>(&message.encode_to_vec()).is_ok()
    }

    #[test]
    fn nested_entries_count_together_and_a_body_does_not() {
        let send = |keys: usize| {
            let system = v2::SystemProperties { keys: vec![String::new(); keys], ..Default::default() };
            let message = v2::Message {
                user_properties: [("color".to_owned(), "red".to_owned())].into(),
                system_properties: Some(system),
                body: b"\x12\0".repeat(MAX_ENTRIES).into(),
                ..Default::default()
            };
            v2::SendMessageRequest { messages: vec![message; 2] }
        };
        assert!(is_accepted(&send(MAX_ENTRIES / 2 - 2)));
        assert!(!is_accepted(&send(MAX_ENTRIES / 2 - 1)));
    }

    #[test]
    fn each_number_of_a_packed_list_counts() {
        let queue = |types: usize| v2::MessageQueue { accept_message_types: vec![1; types], ..Default::default() };
        assert!(is_accepted(&queue(MAX_ENTRIES)));
        assert!(!is_accepted(&queue(MAX_ENTRIES + 1)));
    }
}
