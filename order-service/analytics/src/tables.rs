//! The rows of the analytics store: orders and their items as the feed last saw them, and the progress of feed and store.

/// The columns that reports use. They have the names that they have in the orders' database.
pub mod order {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel, serde::Serialize)]
    #[sea_orm(table_name = "seen_orders")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: String,
        pub user_id: String,
        pub sale_id: Option<String>,
        pub state: String,
        pub currency: String,
        pub amount_minor: i64,
        pub discount_minor: i64,
        pub created_ms: i64,
        pub paid_ms: Option<i64>,
        pub refunded_ms: Option<i64>,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

pub mod item {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel, serde::Serialize)]
    #[sea_orm(table_name = "seen_items")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub order_id: String,
        #[sea_orm(primary_key, auto_increment = false)]
        pub product: String,
        pub quantity: i64,
        pub unit_price_minor: i64,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

/// The table has one row.
pub mod progress {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
    #[sea_orm(table_name = "feed_progress")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: i32,
        /// The random name of this feed. A source that keeps changes for its readers knows the feed by it.
        pub reader: String,
        /// The URL of the orders' database, without user and settings.
        #[sea_orm(column_type = "Text")]
        pub source: String,
        /// The position up to which all changes are published. None while a copy of all orders is due.
        #[sea_orm(column_type = "Text", nullable)]
        pub position: Option<String>,
        /// The store has everything that was committed until this time, in Unix milliseconds.
        pub complete_ms: i64,
        /// Counts the writes of the feed, so that two processes cannot both continue from one position.
        pub version: i64,
        /// The number of the last published message.
        pub last_sequence: i64,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

/// The table has one row.
pub mod store_progress {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
    #[sea_orm(table_name = "store_progress")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: i32,
        /// The number of the last applied message.
        pub last_sequence: i64,
        /// The store has missed a change since the last copy began.
        pub has_gap: bool,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}
