//! Tests of a disk that fills behind a stopped group.

use mq_protocol::codes::response;

use super::*;
use crate::full_disk::{fill, start_with};
use crate::retention::{metric, summary};
use crate::settings::update;

const NAME: &str = "stopped-group";

#[tokio::test]
async fn sends_resume_by_themselves_once_a_group_that_pops_has_caught_up() {
    let settings = "cleanResourceInterval=10\nserverChannelMaxIdleTimeSeconds=0\nflushConsumerOffsetInterval=100";
    let (_disk, env, _broker, mut client) = start_with(settings).await;
    create_topic(&mut client, "T").await;
    subscribe(&mut client, NAME, "T").await;
    // The disk's reserve alone cannot take the acknowledgements of one file of these.
    let send = SendBuilder::to("T").body(vec![b'x'; 900]).command();
    let mut unread = 0;
    // Three backlogs and their acknowledgements do not fit on the disk together.
    for _ in 0..3 {
        let rejection = loop {
            // This stands for the rounds that a busy machine leaves out.
            clean(&mut client).await;
            let sent = client.call(send.clone()).await;
            if sent.code != response::SUCCESS {
                break sent;
            }
            unread += 1;
            assert!(unread < 2000, "the disk has no room for that many");
        };
        let remark = rejection.remark.unwrap();
        assert!(rejection.code == response::SERVICE_NOT_AVAILABLE && remark.contains(NAME), "{remark}");

        env.clock.advance(RETENTION + DAY);
        pop_all(&mut client, NAME, "T", unread).await;
        eventually("sends resume", async || {
            matching(client.call(send.clone()).await, |sent| sent.code == response::SUCCESS)
        })
        .await;
        unread = 1;
    }
}

#[tokio::test]
async fn full_disk_names_the_group_that_holds_it_until_an_operator_gives_its_messages_up() {
    for release in [keep_unfinished(NAME, false), update("cleanFileForciblyEnable=true")] {
        let (_disk, env, broker, mut client) =
            start_with("cleanResourceInterval=86400000\nserverChannelMaxIdleTimeSeconds=0").await;
        create_topic(&mut client, "filler").await;
        subscribe(&mut client, NAME, "filler").await;
        fill(&mut client).await;
        env.clock.advance(RETENTION);
        assert_eq!(clean(&mut client).await, 0);
        let bytes = summary(&mut client, NAME).await.held[0].bytes.to_string();
        let remark = client.call(SendBuilder::to("filler").command()).await.remark.unwrap();
        for part in [NAME, &*bytes, "--keep-unfinished false"] {
            assert!(remark.contains(part), "{remark}");
        }

        call_ok(&mut client, release).await;
        assert!(clean(&mut client).await > 0);
        assert!(metric(&broker, "checkback_expired_unread_messages") > 0);
        client.send(SendBuilder::to("filler")).await;
    }
}
