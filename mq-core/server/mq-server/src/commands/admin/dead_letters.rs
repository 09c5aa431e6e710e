//! `mq admin message resend`: redelivers dead letters to their group, and closes them.

use std::collections::BTreeSet;

use anyhow::Result;
use mq_admin::{Admin, DeadLetterIdentity, ResentDeadLetter};
use mq_client::property;

use crate::output::{OutputTable, note};

pub(super) async fn resend(admin: &Admin, group: &str, key: &str) -> Result<OutputTable> {
    let mut table = OutputTable::new(&["unique key", "original topic", "keys", "offset id"]);
    let queues = Box::pin(admin.dead_letter_queues(group)).await;
    let mut resent = BTreeSet::new();
    for ResentDeadLetter { dead_letter: letter, offset_message_id } in admin.resend(group, key).await? {
        resent.insert(DeadLetterIdentity::from(&letter));
        table.row([
            letter.message_id.to_string().into(),
            letter.original_topic().into(),
            letter.property(property::KEYS).into(),
            offset_message_id.to_string().into(),
        ]);
    }
    let closed = match queues {
        Ok(queues) => Box::pin(admin.close_resent(group, &queues, &resent)).await,
        Err(error) => Err(error),
    };
    // The command still succeeds, because running it again would deliver the messages twice.
    if let Err(error) = closed {
        note(format_args!("The dead letters were resent, but could not be closed: {error}"));
    }
    Ok(table.remark(format!("group {group} gets them again; the dead letters themselves stay in their topic")))
}
