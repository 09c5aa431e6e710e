//! Tests admission: proofs of work, tickets and rate limits.

use std::sync::atomic::Ordering;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use flash_sale::admission::tickets::Ticket;
use flash_sale::buyer::{Buyer, BuyerRequestError};

use crate::shop::{CLOSE_LATE, ShopOptions, TestSaleShop, session};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn purchase_is_rejected_when_proof_ticket_or_quantity_is_invalid() {
    let shop = TestSaleShop::open(CLOSE_LATE).await;
    shop.sell(5).await;
    let [ann, bob] = ["ann", "bob"].map(|user| shop.buyer(user));
    let elsewhere = Buyer::new(&shop.http, format!("{}/sales/s2", shop.url), session("ann"));
    let name = |error: BuyerRequestError| match error {
        BuyerRequestError::Rejected(problem) => problem.name().to_owned(),
        error => panic!("{error}"),
    };
    let exchange = async |proof: &str| ann.exchange(proof).await.map_err(name).err().unwrap_or_default();
    let buy = async |buyer: &Buyer, ticket: &str, quantity| {
        buyer.purchase(ticket, quantity).await.map_err(name).err().unwrap_or_default()
    };

    let [old_proof, proof] = [ann.proof().await.unwrap(), ann.proof().await.unwrap()];
    let old_ticket = ann.ticket().await.unwrap().ticket;
    shop.ahead_ms.store(601_000, Ordering::Relaxed);
    let [expired_proof, expired_ticket] = [exchange(&old_proof).await, buy(&ann, &old_ticket, 1).await];
    shop.ahead_ms.store(0, Ordering::Relaxed);
    let Ticket { ticket, purchase_id, expires_ms } = ann.exchange(&proof).await.unwrap();
    let expiry = (expires_ms / 1000).to_string();
    let prolonged = ticket.replace(&expiry, &(expires_ms / 1000 + 60).to_string());
    let unsolved = BASE64_STANDARD.encode(r#"{"challenge":{"parameters":{}},"solution":{}}"#);
    let cases = [
        ("no proof", exchange("").await, "invalid_proof"),
        ("a proof that nobody solved", exchange(&unsolved).await, "invalid_proof"),
        ("a used proof", exchange(&proof).await, "used_proof"),
        ("an expired proof", expired_proof, "expired_proof"),
        ("an expired ticket", expired_ticket, "expired_ticket"),
        ("a ticket with a later end", buy(&ann, &prolonged, 1).await, "invalid_ticket"),
        ("an invented ticket", buy(&ann, &purchase_id, 1).await, "invalid_ticket"),
        ("somebody else's ticket", buy(&bob, &ticket, 1).await, "invalid_ticket"),
        ("a ticket for another sale", buy(&elsewhere, &ticket, 1).await, "invalid_ticket"),
        ("no unit", buy(&ann, &ticket, 0).await, "limited"),
        ("fewer than none", buy(&ann, &ticket, -1).await, "limited"),
        ("a huge quantity", buy(&ann, &ticket, i64::MAX).await, "limited"),
        ("an honest purchase", buy(&ann, &ticket, 1).await, ""),
        ("the same ticket again", buy(&ann, &ticket, 1).await, ""),
        ("a second ticket of the same user", buy(&ann, &old_ticket, 1).await, "limited"),
    ];
    for (what, seen, expected) in cases {
        assert_eq!(seen, expected, "{what}");
    }
    shop.settles_at(0, 1, 4).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn only_the_sender_gets_retry_after_when_rate_limit_is_exceeded() {
    let shop = TestSaleShop::with(ShopOptions { requests: 1, ..ShopOptions::default() }).await;
    shop.sell(1).await;
    let send = async |user: &str, address: &str| {
        let request = shop.http.get(format!("{}/sales/s1/purchases/none", shop.url)).bearer_auth(session(user));
        let response = request.header("x-real-ip", address).send().await.unwrap();
        (response.status().as_u16(), response.headers().get("retry-after").is_some())
    };
    let mut addresses = (0..=255).map(|host| format!("10.0.0.{host}"));
    while send("ann", &addresses.next().unwrap()).await != (429, true) {}
    assert_eq!(send("bob", "10.0.1.1").await, (200, false));
    let mut users = (0..).map(|number| format!("user-{number}"));
    while send(&users.next().unwrap(), "10.0.2.1").await != (429, true) {}
    assert_eq!(send("cat", "10.0.2.2").await, (200, false));
}
