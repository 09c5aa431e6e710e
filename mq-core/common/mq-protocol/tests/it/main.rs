//! Compares the codecs with what Apache RocketMQ writes and accepts.

mod golden;
mod requests;
mod spellings;
