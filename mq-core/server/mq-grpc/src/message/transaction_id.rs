//! The id by which a client ends a transaction: `MESSAGE_ID.HALF_OFFSET.LOG_OFFSET.BROKER_NAME`.
//!
//! It says where the half message is, so a verdict needs no table in memory and works after a restart or a failover.

use std::fmt;

use mq_protocol::ids::{LogOffset, QueueOffset};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TransactionId<'t> {
    pub(crate) message_id: &'t str,
    /// `None`: the id is the plain message id, as Apache's proxy makes it.
    pub(crate) location: Option<HalfLocation<'t>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HalfLocation<'t> {
    pub(crate) broker_name: &'t str,
    pub(crate) position: (QueueOffset, LogOffset),
}

impl<'t> TransactionId<'t> {
    /// Returns `None` unless the text is an id of this message's transaction.
    pub(crate) fn parse(text: &'t str, message_id: &'t str) -> Option<Self> {
        let location = match text.strip_prefix(message_id).filter(|_| !message_id.is_empty())? {
            "" => None,
            suffix => {
                let (half, rest) = suffix.strip_prefix('.')?.split_once('.')?;
                let (log, broker_name) = rest.split_once('.')?;
                let position = (QueueOffset(parse_offset(half)?), LogOffset(parse_offset(log)?));
                Some(HalfLocation { broker_name, position })
            }
        };
        Some(Self { message_id, location })
    }
}

/// Offsets are Java's `long` values.
fn parse_offset(text: &str) -> Option<u64> {
    text.parse::<i64>().ok()?.try_into().ok()
}

impl fmt::Display for TransactionId<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message_id)?;
        if let Some(HalfLocation { broker_name, position: (half, log) }) = self.location {
            write!(f, ".{half}.{log}.{broker_name}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_read_only_for_its_own_message() {
        for (text, message_id, is_valid) in [
            ("01AB.7.4096.b", "01AB", true),
            ("01AB", "01AB", true),
            ("a.1.2", "a.1.2", true),
            ("a.1.2.7.4096.b", "a.1.2", true),
            ("01AB.7.4096.b", "01AC", false),
            ("01AB.7.4096.b", "01A", false),
            ("01AB.7.4096", "01AB", false),
            ("01AB.7.4096.b.example", "01AB", true),
            ("01AB.-7.4096.b", "01AB", false),
            ("01AB.7.18446744073709551615.b", "01AB", false),
            (".7.4096.b", "", false),
            ("", "01AB", false),
        ] {
            let written = TransactionId::parse(text, message_id).map(|id| id.to_string());
            assert_eq!(written.as_deref(), is_valid.then_some(text), "{text} of {message_id}");
        }
    }
}
