//! Runs sales on Redis as production has it: with TLS and limited rights, with replicas and sentinels, and as a cluster.
//! This file has what these tests share.

mod access;
mod cluster;
mod failover;

use flash_sale::buyer::{Buyer, BuyerRequestError};
use flash_sale::purchases::PurchaseState;
use mq_test_support::eventually;
use mq_testkit::redis::RedisServer;

use crate::shop::{ShopOptions, TestSaleShop, session};

/// The user that the reference page creates.
const CREDENTIALS: &str = "sale:PASSWORD";

async fn shop_on(redis_url: String) -> TestSaleShop {
    TestSaleShop::with(ShopOptions { redis_url: Some(redis_url), ..ShopOptions::default() }).await
}

async fn try_command<T: redis::FromRedisValue>(server: &RedisServer, line: &str) -> redis::RedisResult<T> {
    crate::smoke::gate::redis(server, &line.split_whitespace().collect::<Vec<_>>()).await
}

async fn command(server: &RedisServer, line: &str) {
    try_command::<()>(server, line).await.expect(line);
}

/// Waits until the reply to a command contains `text`.
async fn until_reply_has(server: &RedisServer, line: &str, text: &str) {
    eventually(format!("{line} shows {text}"), async || {
        try_command::<String>(server, line).await.is_ok_and(|reply| reply.contains(text))
    })
    .await;
}

/// Runs the line of the reference page that creates this user, so that the user has exactly the documented rights.
async fn create_documented_user(server: &RedisServer, user: &str) {
    let start = format!("ACL SETUSER {user} ");
    let page = include_str!("../../../../../seckill-demo/docs/shop.md");
    command(server, page.lines().find(|line| line.starts_with(&start)).unwrap()).await;
}

async fn start_server(options: &[&str]) -> RedisServer {
    let server = RedisServer::start_with(options).unwrap();
    create_documented_user(&server, "sale").await;
    server
}

async fn until_replicating(replica: &RedisServer) {
    until_reply_has(replica, "INFO replication", "master_link_status:up").await;
}

impl TestSaleShop {
    /// Returns the state of the purchase, or the name of the rejection.
    async fn buy_in(&self, sale: &str, user: &str) -> Result<PurchaseState, String> {
        match Buyer::new(&self.http, format!("{}/sales/{sale}", self.url), session(user)).buy().await {
            Ok(purchase) => Ok(purchase.state),
            Err(BuyerRequestError::Rejected(problem)) => Err(problem.name().to_owned()),
            Err(error) => panic!("{error}"),
        }
    }

    /// Lets new buyers try sale s1 until its gate has no unit left. Returns the purchases that were accepted.
    async fn sell_out(&self) -> Vec<PurchaseState> {
        let mut accepted = Vec::new();
        let mut buyers = 0;
        eventually("the sale is sold out", async || {
            buyers += 1;
            let outcome = self.buy_in("s1", &format!("buyer-{buyers}")).await;
            accepted.extend(outcome.iter().copied());
            outcome.is_err_and(|name| name == "sold_out")
        })
        .await;
        accepted
    }
}
