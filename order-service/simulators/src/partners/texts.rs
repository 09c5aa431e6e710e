//! The provider's table of SMS and push messages. Each key of the merchant is one text, however often it is requested.

use schemars::JsonSchema;
use sea_orm::entity::prelude::*;
use sea_orm::{DatabaseConnection, QueryOrder, QuerySelect};
use serde::{Deserialize, Serialize};
use shop_platform::access::is_valid_id;
use shop_platform::clock::Clock;
use shop_platform::database;
use shop_platform::partners::{NotificationChannel, TextMessageRequest};
use thiserror::Error;

/// A longer text would be sent as several messages.
const MAX_CHARACTERS: usize = 70;
const MAX_KEY_BYTES: usize = 128;
/// Texts in a response.
const PAGE_SIZE: u64 = 100;

#[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "TextMessage")]
#[sea_orm(table_name = "texts")]
pub struct Model {
    /// The merchant's idempotency key.
    #[sea_orm(primary_key, auto_increment = false)]
    pub key: String,
    pub channel: NotificationChannel,
    #[sea_orm(indexed)]
    pub recipient: String,
    pub text: String,
    pub sent_ms: i64,
}

#[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
pub enum Relation {}

impl ActiveModelBehavior for ActiveModel {}

pub type TextMessage = Model;

#[derive(Debug, Error)]
pub enum TextMessageError {
    #[error("a recipient has 1 to 64 printable characters, got {0:?}")]
    Recipient(String),
    #[error("a key has 1 to {MAX_KEY_BYTES} bytes")]
    Key,
    #[error("a text has 1 to {MAX_CHARACTERS} UTF-16 characters, got {0}")]
    Length(usize),
    #[error("key {0:?} was used for another text")]
    KeyReused(String),
    #[error(transparent)]
    Database(#[from] DbErr),
}

#[derive(Clone, Debug)]
pub(super) struct TextMessageStore {
    db: DatabaseConnection,
    clock: Clock,
}

impl TextMessageStore {
    pub(super) async fn open(db: DatabaseConnection, clock: Clock) -> Result<TextMessageStore, DbErr> {
        database::create_table(&db, Entity).await?;
        Ok(TextMessageStore { db, clock })
    }

    pub(super) async fn send(&self, requests: Vec<TextMessageRequest>) -> Result<Vec<TextMessage>, TextMessageError> {
        let texts: Vec<Model> = requests.into_iter().map(|new| self.validate(new)).collect::<Result<_, _>>()?;
        match database::insert_all::<ActiveModel>(&self.db, texts.clone()).await {
            Err(error) if database::is_duplicate(&error) => {}
            inserted => return Ok(inserted.map(|()| texts)?),
        }
        database::insert_missing::<ActiveModel>(&self.db, texts.clone(), Column::Key).await?;
        let in_batch = Column::Key.is_in(texts.iter().map(|text| &text.key));
        let stored = Entity::find().filter(in_batch).all(&self.db).await?;
        for text in texts {
            if !stored.iter().any(|sent| *sent == Model { sent_ms: sent.sent_ms, ..text.clone() }) {
                return Err(TextMessageError::KeyReused(text.key));
            }
        }
        Ok(stored)
    }

    fn validate(&self, new: TextMessageRequest) -> Result<TextMessage, TextMessageError> {
        let characters = new.text.encode_utf16().count();
        if !(1..=MAX_CHARACTERS).contains(&characters) {
            return Err(TextMessageError::Length(characters));
        }
        if !(1..=MAX_KEY_BYTES).contains(&new.key.len()) {
            return Err(TextMessageError::Key);
        }
        if !is_valid_id(&new.recipient) {
            return Err(TextMessageError::Recipient(new.recipient));
        }
        let TextMessageRequest { key, channel, recipient, text } = new;
        Ok(Model { key, channel, recipient, text, sent_ms: self.clock.now_ms() })
    }

    /// Returns the last texts of a user, newest first.
    pub(super) async fn for_recipient(&self, recipient: &str) -> Result<Vec<TextMessage>, DbErr> {
        let texts = Entity::find().filter(Column::Recipient.eq(recipient));
        texts.order_by_desc(Column::SentMs).order_by_asc(Column::Key).limit(PAGE_SIZE).all(&self.db).await
    }

    pub(super) async fn count(&self) -> Result<u64, DbErr> {
        Entity::find().count(&self.db).await
    }
}
