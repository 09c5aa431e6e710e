//! Puts an error of the client into one sentence for a page. The client's own texts are for logs, and name every layer and code.

use mq_client::{CallError, ClientError, RequestError, RouteError};
use mq_net::round_timeout;
use mq_protocol::rejections;

pub(crate) fn sentence(error: &ClientError) -> String {
    match error {
        ClientError::Call(error) => call_sentence(error),
        ClientError::Route(RouteError::Denied { cause, .. }) => call_sentence(cause),
        ClientError::Route(RouteError::NoNameServer { last, .. }) => format!("the name server {}", call_sentence(last)),
        ClientError::Route(RouteError::NoTopic { topic, .. }) => format!("the name servers know no topic {topic}"),
        ClientError::PartialFailure { failed, done, reason } => {
            format!("it was done at {} but not at {}: {}", done.join(", "), failed.join(", "), sentence(reason))
        }
        _ => error.to_string(),
    }
}

/// The sentence begins with the server's address.
fn call_sentence(error: &CallError) -> String {
    match error {
        CallError::Request(RequestError::Connect { address, reason }) => {
            let reason = reason.split_once(" (os error").map_or(reason.as_str(), |(text, _)| text);
            format!("{address} cannot be reached: {reason}")
        }
        CallError::Request(RequestError::Security { address, reason }) => {
            format!("{address} cannot be reached securely: {reason}")
        }
        CallError::Request(RequestError::Timeout { address, timeout, .. }) => {
            format!("{address} did not respond within {} s", round_timeout(*timeout).as_millis() as f64 / 1000.0)
        }
        CallError::Request(RequestError::ConnectionLost { address, .. }) => {
            format!("{address} closed the connection before it responded")
        }
        CallError::Rejected(rejection) => {
            // Apache's brokers put a stack trace after the first line.
            let why = rejection.remark.lines().next().unwrap_or(rejections::meaning(rejection.code));
            format!("{} rejected the request: {why}", rejection.address)
        }
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mq_client::Rejection;

    use super::*;

    #[test]
    fn error_is_one_sentence_with_rounded_times() {
        let timeout =
            |nanos| RequestError::Timeout { address: "b:1".into(), code: 28, timeout: Duration::from_nanos(nanos) };
        let refused =
            RequestError::Connect { address: "n:1".into(), reason: "Connection refused (os error 111)".into() };
        let no_route =
            RouteError::NoNameServer { topic: "t".into(), name_servers: "n:1".into(), last: Box::new(refused.into()) };
        let rejection = Rejection {
            address: "b:1".into(),
            request: 28,
            code: 1,
            remark: "no disk\n\tat Store.put".into(),
            cause: None,
        };
        let cases: [(ClientError, &str); 4] = [
            (timeout(2_999_871_204).into(), "b:1 did not respond within 3 s"),
            (timeout(249_700_000).into(), "b:1 did not respond within 0.25 s"),
            (no_route.into(), "the name server n:1 cannot be reached: Connection refused"),
            (CallError::from(rejection).into(), "b:1 rejected the request: no disk"),
        ];
        for (error, expected) in cases {
            assert_eq!(sentence(&error), expected);
        }
    }
}
