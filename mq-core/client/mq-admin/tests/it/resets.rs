//! Resets a group's offsets on several scripted brokers.

use mq_admin::{Admin, OffsetResetTarget};
use mq_client::{ClientError, ClientOptions};
use mq_protocol::codes::{request, response};
use mq_test_support::ScriptedServer;

#[tokio::test]
async fn reset_names_the_failed_brokers_when_some_reject_it() {
    let reset = request::INVOKE_BROKER_TO_RESET_OFFSET;
    let broker = |rejects: bool| {
        ScriptedServer::start(move |command| {
            Some(match command.code {
                code if code == reset && rejects => command.error(response::SYSTEM_ERROR, "the disk has failed"),
                _ => command.response(response::SUCCESS),
            })
        })
    };
    for (rejecting, expected) in [
        ([false, false], None),
        ([true, true], Some((true, "the disk has failed"))),
        ([true, false], Some((false, "a failed: "))),
        ([false, true], Some((false, "b failed: "))),
    ] {
        let a = broker(rejecting[0]).await;
        let b = broker(rejecting[1]).await;
        let namesrv = ScriptedServer::name_server(&[("a", &a), ("b", &b)]).await;
        let admin = Admin::new(ClientOptions::new(&namesrv.address)).expect("valid");
        let outcome = admin.reset("readers", "T", OffsetResetTarget::End).await;
        assert_eq!(
            (a.request_count(reset), b.request_count(reset)),
            (1, 1),
            "{rejecting:?}: brokers after a failed one get the request too"
        );
        match (outcome, expected) {
            (Ok(()), None) => {}
            (Err(error), Some((is_plain, text))) => {
                assert_eq!(matches!(error, ClientError::PartialFailure { .. }), !is_plain, "{rejecting:?}: {error}");
                assert!(error.to_string().contains(text), "{rejecting:?}: {error}");
                assert!(error.may_have_happened(), "{rejecting:?}: {error}");
            }
            (outcome, _) => panic!("{rejecting:?}: {outcome:?}"),
        }
    }
}
