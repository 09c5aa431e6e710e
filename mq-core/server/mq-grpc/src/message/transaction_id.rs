//! The id by which a client ends a transaction: `MESSAGE_ID.HALF_OFFSET.LOG_OFFSET`. Clients only repeat it.
//!
//! It says where the half message is, so a verdict needs no table in memory and works after a restart or a failover.

use std::fmt;

use mq_protocol::ids::{LogOffset, QueueOffset};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TransactionId<'t> {
    pub(crate) message_id: &'t str,
    /// `None`: the id is the plain message id, as Apache's proxy makes it.
    pub(crate) position: Option<(QueueOffset, LogOffset)>,
}

impl<'t> TransactionId<'t> {
    /// Returns `None` unless the text is an id of this message's transaction.
    pub(crate) fn parse(text: &str, message_id: &'t str) -> Option<Self> {
        let position = match text.strip_prefix(message_id).filter(|_| !message_id.is_empty())? {
            "" => None,
            suffix => {
                let (half, log) = suffix.strip_prefix('.')?.split_once('.')?;
                Some((QueueOffset(parse_offset(half)?), LogOffset(parse_offset(log)?)))
            }
        };
        Some(Self { message_id, position })
    }
}

/// Offsets are Java's `long` values.
fn parse_offset(text: &str) -> Option<u64> {
    text.parse::<i64>().ok()?.try_into().ok()
}

impl fmt::Display for TransactionId<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message_id)?;
        self.position.iter().try_for_each(|(half, log)| write!(f, ".{half}.{log}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_read_only_for_its_own_message() {
        for (text, message_id, is_valid) in [
            ("01AB.7.4096", "01AB", true),
            ("01AB", "01AB", true),
            ("a.1.2", "a.1.2", true),
            ("a.1.2.7.4096", "a.1.2", true),
            ("01AB.7.4096", "01AC", false),
            ("01AB.7.4096", "01A", false),
            ("01AB.7", "01AB", false),
            ("01AB.7.4096.1", "01AB", false),
            ("01AB.-7.4096", "01AB", false),
            ("01AB.7.18446744073709551615", "01AB", false),
            (".7.4096", "", false),
            ("", "01AB", false),
        ] {
            let written = TransactionId::parse(text, message_id).map(|id| id.to_string());
            assert_eq!(written.as_deref(), is_valid.then_some(text), "{text} of {message_id}");
        }
    }
}
