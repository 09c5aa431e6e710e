//! `mq admin message resend`: redelivers dead letters to their group.

use anyhow::Result;
use mq_admin::{Admin, ResentDeadLetter};
use mq_client::property;

use super::OutputTable;

pub(super) async fn resend(admin: &Admin, group: &str, key: &str) -> Result<OutputTable> {
    let mut table = OutputTable::new(&["unique key", "original topic", "keys", "offset id"]);
    for ResentDeadLetter { dead_letter: letter, offset_message_id } in admin.resend(group, key).await? {
        table.row([
            letter.message_id.to_string().into(),
            letter.original_topic().into(),
            letter.property(property::KEYS).into(),
            offset_message_id.to_string().into(),
        ]);
    }
    Ok(table.remark(format!("group {group} gets them again; the dead letters themselves stay in their topic")))
}
