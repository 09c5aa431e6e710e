//! Sends each notice by SMS and as a push message, and records what was sent. If the process dies in between, the provider
//! recognises the repeated request by its key.

use anyhow::Context;
use schemars::JsonSchema;
use sea_orm::entity::prelude::*;
use sea_orm::{DatabaseConnection, QueryOrder, QuerySelect};
use serde::{Deserialize, Serialize};
use shop_platform::database;
use shop_platform::partners::{NotificationChannel, NotificationClient, TextMessageRequest};

use super::texts::Notice;

const CHANNELS: [NotificationChannel; 2] = [NotificationChannel::Sms, NotificationChannel::Push];
/// Notices in a response.
const PAGE_SIZE: u64 = 100;

/// A text that the provider has sent.
#[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SentNotice")]
#[sea_orm(table_name = "notices")]
pub struct Model {
    /// The key by which the provider recognises a repeated request: order, kind and channel.
    #[sea_orm(primary_key, auto_increment = false, column_name = "notice_key")]
    pub key: String,
    pub user_id: String,
    pub order_id: String,
    /// `paid`, `shipped` or `refunded`.
    pub kind: String,
    pub channel: NotificationChannel,
    pub text: String,
    pub sent_ms: i64,
}

#[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
pub enum Relation {}

impl ActiveModelBehavior for ActiveModel {}

pub type SentNotice = Model;

#[derive(Clone, Debug)]
pub struct NoticeSender {
    pub db: DatabaseConnection,
    pub provider: NotificationClient,
}

impl NoticeSender {
    /// Sends the texts of all events with one call. What was sent before is not sent again.
    pub async fn send(&self, events: Vec<impl Into<Notice>>) -> anyhow::Result<()> {
        let mut requests = Vec::new();
        let mut rows = Vec::new();
        for event in events {
            let notice: Notice = event.into();
            for channel in CHANNELS {
                let Notice { kind, order_id, user_id, text } = notice.clone();
                let key = format!("{order_id}/{kind}/{}", channel.to_value());
                requests.push(TextMessageRequest {
                    key: key.clone(),
                    channel,
                    recipient: user_id.clone(),
                    text: text.clone(),
                });
                rows.push(Model { key, user_id, order_id, kind: kind.to_owned(), channel, text, sent_ms: 0 });
            }
        }
        // Our own table also filters duplicates, because an operator may republish an event after the provider has
        // forgotten its idempotency key.
        let in_batch = Entity::find().filter(Column::Key.is_in(rows.iter().map(|row| &row.key)));
        let known: Vec<String> = in_batch.select_only().column(Column::Key).into_tuple().all(&self.db).await?;
        requests.retain(|request| !known.contains(&request.key));
        rows.retain(|row| !known.contains(&row.key));
        if rows.is_empty() {
            return Ok(());
        }
        let receipts = self.provider.send(requests).await?;
        for row in &mut rows {
            let receipt = receipts.iter().find(|receipt| receipt.key == row.key);
            row.sent_ms = receipt.with_context(|| format!("the provider did not confirm text {}", row.key))?.sent_ms;
        }
        rows.sort_by(|left, right| left.key.cmp(&right.key));
        Ok(database::insert_missing::<ActiveModel>(&self.db, rows, Column::Key).await?)
    }
}

/// Returns the last notices of a user, newest first.
pub async fn for_user(db: &DatabaseConnection, user_id: &str) -> Result<Vec<SentNotice>, DbErr> {
    let notices = Entity::find().filter(Column::UserId.eq(user_id));
    notices.order_by_desc(Column::SentMs).order_by_asc(Column::Key).limit(PAGE_SIZE).all(db).await
}

pub async fn count(db: &DatabaseConnection) -> Result<u64, DbErr> {
    Entity::find().count(db).await
}
