//! Sends the half messages and ends of transactions: through a client to a broker, or in a simulation to a test.

#[cfg(not(feature = "simulation"))]
pub(crate) use mq_client::Producer;

#[cfg(feature = "simulation")]
pub(crate) use super::simulated_transport::Producer;

#[cfg(not(feature = "simulation"))]
pub(crate) fn wrap_client(client: mq_client::Producer) -> Producer {
    client
}

#[cfg(feature = "simulation")]
pub(crate) fn wrap_client(client: mq_client::Producer) -> Producer {
    Producer::Client(client)
}
