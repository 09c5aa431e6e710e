//! The roll window. It travels in each record of the timer topic, so that a master and its slaves roll a message in the
//! same slot whatever their settings are.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use mq_protocol::properties::{self, MAX_PROPERTIES_BYTES, name};
use mq_protocol::record::Message;
use mq_protocol::topic;

use super::message::ROLL_PROPERTIES_BYTES;

/// How long a message waits at most before it is rolled. Clones share the value.
#[derive(Clone, Debug)]
pub(crate) struct RollWindow {
    millis: Arc<AtomicI64>,
}

impl RollWindow {
    pub(crate) fn new(length: Duration) -> Self {
        let window = Self { millis: Arc::default() };
        window.set(length);
        window
    }

    pub(super) fn set(&self, length: Duration) {
        self.millis.store(i64::try_from(length.as_millis()).unwrap_or(i64::MAX), Relaxed);
    }

    /// Replaces the window in a message for the timer topic by the current one, or by none if its properties are nearly
    /// full. Other messages stay as they are.
    pub(crate) fn stamp(&self, message: Message) -> Message {
        if message.topic != topic::TIMER {
            return message;
        }
        let mut text = String::with_capacity(message.properties.len() + ROLL_PROPERTIES_BYTES);
        for (key, value) in properties::pairs(&message.properties).filter(|(key, _)| *key != name::TIMER_WINDOW_MS) {
            properties::push(&mut text, key, value);
        }
        if text.len() + ROLL_PROPERTIES_BYTES <= MAX_PROPERTIES_BYTES {
            properties::push(&mut text, name::TIMER_WINDOW_MS, &self.millis.load(Relaxed).to_string());
        }
        Message { properties: text.into(), ..message }
    }

    /// Returns the window of a waiting message in milliseconds: that in its record, or else the current one.
    pub(super) fn millis_for(&self, message: &Message) -> i64 {
        let recorded = message.property(name::TIMER_WINDOW_MS).and_then(|millis| millis.parse().ok());
        recorded.unwrap_or_else(|| self.millis.load(Relaxed))
    }
}
