//! The shop's interfaces as documents for other teams: OpenAPI for each service, and AsyncAPI for the topics. Both come from the
//! types that the code uses.

use std::sync::Arc;

use aide::openapi::OpenApi;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Map, Value, json};
use shop_analytics::changes::OrderChanges;
use shop_platform::events::{
    self, OrderClosed, OrderPaid, OrderRefund, OrderShipped, OrderTask, ParcelSent, Purchase, ReservationEnd, tag,
};
use shop_platform::http::documented;

use crate::{logistics, notifications, orders, points, red_packets};

/// The OpenAPI document of each service, by the service's name.
pub fn openapi() -> [(&'static str, Arc<OpenApi>); 6] {
    [
        ("orders", documented(orders::routes::ABOUT, orders::routes::routes()).1),
        ("red-packets", documented(red_packets::routes::ABOUT, red_packets::routes::routes()).1),
        ("logistics", documented(logistics::ABOUT, logistics::routes()).1),
        ("notifications", documented(notifications::ABOUT, notifications::routes()).1),
        ("points", documented(points::ABOUT, points::routes()).1),
        ("analytics", documented(shop_analytics::ABOUT, shop_analytics::routes()).1),
    ]
}

/// The AsyncAPI 3 document of the topics. The key of each message is the order's id.
pub fn asyncapi() -> Value {
    let settings = SchemaSettings::draft07().with(|it| it.definitions_path = "/components/schemas".into());
    let mut topics = AsyncApiBuilder { schemas: settings.into_generator(), channels: Map::new() };
    topics.add_event::<OrderPaid>(tag::PAID, "An order was paid. Published if and only if the payment committed.");
    topics.add_event::<OrderClosed>(tag::CLOSED, "An order was closed unpaid.");
    topics.add_event::<OrderShipped>(tag::SHIPPED, "A carrier has a paid order's parcel.");
    topics.add_event::<OrderRefund>(tag::REFUNDING, "The shop has begun to refund a paid order.");
    topics.add_event::<OrderRefund>(tag::REFUNDED, "The buyer of a paid order has the money back.");
    topics.add::<OrderTask>(events::ORDER_CLOSE_DUE, "A timer: close this order if it is still unpaid.");
    topics.add::<OrderTask>(events::PACKET_DUE, "A timer: the red packet of this order expires.");
    topics.add::<OrderTask>(events::REFUND_DUE, "A charge has to go back to the buyer.");
    topics.add::<OrderTask>(events::PARCEL_DUE, "Within logistics: the carrier has to take a parcel, or to return it.");
    topics.add::<ParcelSent>(events::PARCEL_SENT, "Logistics reports that the carrier has the parcel.");
    topics.add::<Purchase>(events::SALE_PURCHASE, "A reservation of a flash sale has to become an order.");
    topics.add::<ReservationEnd>(events::RESERVATION_ENDED, "A reservation was sold, released or rejected.");
    topics.add::<OrderChanges>(events::ORDER_CHANGES, "Changed rows of many orders, in commit order and without KEYS.");
    let AsyncApiBuilder { mut schemas, channels } = topics;
    json!({
        "asyncapi": "3.1.0",
        "info": {
            "title": "Topics of the shop",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "JSON messages. Their KEYS property is the order's id. A consumer may get a message several times.",
        },
        "defaultContentType": "application/json",
        "channels": channels,
        "components": { "schemas": schemas.take_definitions(true) },
    })
}

struct AsyncApiBuilder {
    schemas: SchemaGenerator,
    channels: Map<String, Value>,
}

impl AsyncApiBuilder {
    fn add_event<T: JsonSchema>(&mut self, tag: &str, summary: &str) {
        let description = "The events of each order, in the order of their commits. A message's name is its tag.";
        let empty = json!({ "address": events::ORDER_EVENTS, "description": description });
        self.channels.entry(events::ORDER_EVENTS).or_insert(empty)["messages"][tag] =
            json!({ "name": tag, "summary": summary, "payload": self.schemas.subschema_for::<T>() });
    }

    fn add<T: JsonSchema>(&mut self, topic: &str, description: &str) {
        let message = json!({ "name": T::schema_name(), "payload": self.schemas.subschema_for::<T>() });
        let channel =
            json!({ "address": topic, "description": description, "messages": { T::schema_name(): message } });
        self.channels.insert(topic.to_owned(), channel);
    }
}
