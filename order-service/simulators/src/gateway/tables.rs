//! The gateway's rows, one module per table. Statuses have Stripe's names.

pub mod intent {
    use schemars::JsonSchema;
    use sea_orm::entity::prelude::*;
    use serde::{Deserialize, Serialize};

    #[derive(
        Clone, Copy, Debug, Default, PartialEq, Eq, EnumIter, DeriveActiveEnum, Serialize, Deserialize, JsonSchema,
    )]
    #[sea_orm(rs_type = "String", db_type = "String(StringLen::N(32))", rename_all = "snake_case")]
    #[serde(rename_all = "snake_case")]
    pub enum IntentStatus {
        #[default]
        RequiresConfirmation,
        RequiresAction,
        Processing,
        /// The payment was declined.
        RequiresPaymentMethod,
        Canceled,
        Succeeded,
    }

    #[derive(Clone, Debug, Default, PartialEq, Eq, DeriveEntityModel, Serialize, Deserialize, JsonSchema)]
    #[schemars(rename = "PaymentIntent")]
    #[sea_orm(table_name = "payment_intents")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: String,
        /// The merchant's `metadata[order_id]`. It is empty if there is none.
        pub order_id: String,
        pub amount_minor: i64,
        /// In lower case.
        pub currency: String,
        pub method: String,
        pub status: IntentStatus,
        #[sea_orm(column_type = "Text")]
        pub return_url: Option<String>,
        /// What the buyer was charged.
        pub received_minor: i64,
        /// The sum of the refunds that have succeeded.
        pub refunded_minor: i64,
        pub created_ms: i64,
        pub charged_ms: Option<i64>,
    }

    impl Model {
        /// Returns what the merchant's balance has from this payment.
        pub fn kept_minor(&self) -> i64 {
            self.received_minor - self.refunded_minor
        }
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

pub mod refund {
    use schemars::JsonSchema;
    use sea_orm::entity::prelude::*;
    use serde::{Deserialize, Serialize};

    #[derive(Clone, Copy, Debug, PartialEq, Eq, EnumIter, DeriveActiveEnum, Serialize, Deserialize, JsonSchema)]
    #[sea_orm(rs_type = "String", db_type = "String(StringLen::N(16))", rename_all = "snake_case")]
    #[serde(rename_all = "snake_case")]
    pub enum RefundStatus {
        Pending,
        Succeeded,
        Failed,
    }

    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
    #[sea_orm(table_name = "refunds")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: String,
        #[sea_orm(indexed)]
        pub intent_id: String,
        pub amount_minor: i64,
        pub currency: String,
        pub status: RefundStatus,
        pub created_ms: i64,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

/// Events, with the state of their webhooks.
pub mod event {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
    #[sea_orm(table_name = "events")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: String,
        /// For example `payment_intent.succeeded`.
        pub kind: String,
        pub intent_id: String,
        /// The event's JSON.
        #[sea_orm(column_type = "Text")]
        pub body: String,
        #[sea_orm(indexed)]
        pub created_ms: i64,
        /// When the merchant accepted the webhook.
        #[sea_orm(indexed)]
        pub acknowledged_ms: Option<i64>,
        /// A fault of the gateway: it sends this webhook twice.
        pub is_repeated: bool,
        pub failed_attempts: i64,
        // It has no index, because PostgreSQL would choose that one and read all acknowledged events to find the due ones.
        pub next_attempt_ms: i64,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

/// The request and the response of each Idempotency-Key.
pub mod idempotency_key {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
    #[sea_orm(table_name = "gateway_keys")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: String,
        #[sea_orm(column_type = "Text")]
        pub request: String,
        pub status: i32,
        #[sea_orm(column_type = "Text")]
        pub response: String,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}
