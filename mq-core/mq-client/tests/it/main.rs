//! Tests of the client with real servers in this process, or with any RocketMQ cluster that `MQ_TEST_NAMESRV` names.

mod cluster;
mod consuming;
mod controlled;
mod failures;
mod fake;
mod following;
mod groups;
mod popping;
mod producing;
mod requests;
mod traces;
mod transactions;
