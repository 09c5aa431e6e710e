//! Tests of the client with real servers in this process, or with any RocketMQ cluster that `MQ_TEST_NAMESRV` names.

#![allow(clippy::disallowed_types, reason = "tests play peers on raw sockets")]

mod cluster;
mod consumers;
mod failover;
mod failures;
mod lag;
mod moves;
mod operator_requests;
mod producers;
mod scripted_brokers;
mod security;
mod traces;
mod transactions;
