//! Makes the random ids of clients and traces, which must differ between processes.

use mq_protocol::random::random_u64;

/// Returns the part of a client id after the IP address.
pub(crate) fn client_instance() -> String {
    format!("{}#{:016x}", std::process::id(), random_u64())
}

/// Returns the id that the trace records of one handler call share.
pub(crate) fn trace_request() -> String {
    format!("{:016X}{:016X}", random_u64(), random_u64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_differ_when_the_application_seeds_fastrand() {
        for make_id in [client_instance, trace_request] {
            let [first, second] = [(); 2].map(|()| {
                fastrand::seed(7);
                make_id()
            });
            assert_ne!(first, second);
        }
    }
}
