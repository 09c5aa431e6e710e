//! Converts bytes of RocketMQ's remoting protocol to types and back. Uses no tokio, no files and no clock.
//!
//! Readers take slices and return a value for "need more bytes". Only `mq-net` uses
//! sockets. The formats follow Apache RocketMQ 5.x (modules `remoting`, `common` and `store`).

pub mod address;
pub mod batch;
pub mod body;
pub mod catalog;
pub mod cluster;
pub mod codes;
mod coercion;
pub mod command;
pub mod compression;
pub mod dead_letter;
pub mod delivery;
pub mod drain;
pub mod ext;
pub mod fingerprint;
pub mod frame;
pub mod group;
pub mod header;
pub mod ids;
pub mod java;
pub mod java_properties;
mod json;
pub mod lite;
pub mod message_id;
pub mod pop;
pub mod properties;
pub mod random;
pub mod rate_claims;
pub mod recall;
pub mod record;
pub mod record_view;
pub mod rejections;
pub mod retention;
pub mod subscription_id;
pub mod sys_flag;
pub mod throttle;
pub mod topic;
pub mod transaction;
pub mod unique_key;

pub use bytes::{Bytes, BytesMut};
pub use bytestring::ByteString;
