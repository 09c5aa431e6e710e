//! Buys through the real nginx, with the configuration that the demo and the images use.

use std::time::Duration;

use flash_sale::buyer::Buyer;
use reqwest::{Method, Response};
use seckill_demo::stack::ports::PortAllocator;
use seckill_demo::stack::process::{LogSink, Process};
use seckill_demo::stack::programs::{ProcessSpecFactory, StackAddresses};
use seckill_demo::stack::ready::ReadinessProbe;
use seckill_demo::stack::topics;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::shop::{CLOSE_LATE, ShopOptions, TestSaleShop, outcome, session};

/// nginx in front of a sale. The other services of the shop are missing.
struct NginxProxy {
    url: String,
    nginx: Process,
    _dir: TempDir,
}

impl NginxProxy {
    async fn open(shop: &TestSaleShop) -> NginxProxy {
        let dir = tempfile::tempdir().unwrap();
        let mut ports = PortAllocator::default();
        let mut at = StackAddresses::choose(|_, _, _| ports.any()).unwrap();
        at.sale = shop.url.strip_prefix("http://").unwrap().parse().unwrap();
        let nginx = ProcessSpecFactory::new(dir.path(), at).unwrap().nginx().unwrap().start(LogSink::Terminal).unwrap();
        ReadinessProbe::Tcp(at.proxy).wait().await.unwrap();
        NginxProxy { url: format!("http://{}", at.proxy), nginx, _dir: dir }
    }

    fn buyer(&self, shop: &TestSaleShop, user: &str) -> Buyer {
        Buyer::new(&shop.http, format!("{}/sales/s1", self.url), session(user))
    }

    async fn buy(&self, shop: &TestSaleShop, user: &str) -> Result<String, String> {
        outcome(self.buyer(shop, user).buy().await)
    }

    async fn watch(&self, shop: &TestSaleShop, user: &str, purchase: &str) -> EventStream {
        let request = shop.http.get(format!("{}/sales/s1/purchases/{purchase}/events", self.url));
        EventStream { response: request.bearer_auth(session(user)).send().await.unwrap(), text: String::new() }
    }
}

struct EventStream {
    response: Response,
    text: String,
}

impl EventStream {
    /// Returns `None` when the stream has ended.
    async fn next(&mut self) -> Option<Value> {
        loop {
            if let Some((event, rest)) = self.text.split_once("\n\n") {
                let data = event.lines().find_map(|line| line.strip_prefix("data: ")).map(str::to_owned);
                self.text = rest.to_owned();
                match data {
                    Some(data) => return Some(serde_json::from_str(&data).unwrap()),
                    None => continue,
                }
            }
            self.text += std::str::from_utf8(&self.response.chunk().await.unwrap()?).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis and nginx"]
async fn nginx_caches_only_the_state_of_a_sale_and_that_it_is_sold_out() {
    let shop = TestSaleShop::with(ShopOptions { cache_ttl: Duration::from_secs(3600), ..ShopOptions::default() }).await;
    let proxy = NginxProxy::open(&shop).await;
    let rejected = |name: &str| Err(name.to_owned());
    assert_eq!(proxy.buy(&shop, "ann").await, rejected("closed"));
    shop.sell(2).await;
    proxy.buy(&shop, "ann").await.unwrap();
    assert_eq!(proxy.buy(&shop, "ann").await, rejected("limited"));
    let late = proxy.buyer(&shop, "cat").ticket().await.unwrap();
    proxy.buy(&shop, "bob").await.unwrap();
    let send = async |method, path: &str| {
        let request = shop.http.request(method, format!("{}/{path}", proxy.url));
        request.bearer_auth(session("cat")).json(&json!({})).send().await.unwrap().status().as_u16()
    };
    let cached = [
        (Method::GET, "sales", 200),
        (Method::GET, "sales/s1", 200),
        (Method::GET, "sales/s1/challenge", 409),
        (Method::POST, "sales/s1/tickets", 409),
    ];
    for (method, path, status) in cached.clone() {
        assert_eq!(send(method, path).await, status, "{path}");
    }
    // nginx decodes the first path to one of sale s2.
    for path in ["sales/s1/x%2F..%2F..%2Fs2/challenge", "sales/s2/challenge"] {
        assert_eq!(send(Method::GET, path).await, 200, "{path}");
    }
    shop.stop.cancel();
    while shop.http.get(&shop.url).send().await.is_ok() {}
    for (method, path, status) in cached {
        assert_eq!(send(method, path).await, status, "{path} without the service");
    }
    for (method, path) in [(Method::GET, "sales/s2/challenge"), (Method::POST, "sales")] {
        assert_eq!(send(method, path).await, 503, "{path}");
    }
    assert_eq!(outcome(proxy.buyer(&shop, "cat").purchase(&late.ticket, 1).await), rejected("unavailable"));
    proxy.nginx.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis and nginx"]
async fn winner_who_repeats_her_request_after_a_loser_is_accepted() {
    let shop = TestSaleShop::with(ShopOptions { cache_ttl: Duration::from_secs(3600), ..ShopOptions::default() }).await;
    let proxy = NginxProxy::open(&shop).await;
    shop.sell(1).await;
    let [winner, loser] = ["ann", "bob"].map(|user| proxy.buyer(&shop, user));
    let [first, second] = [winner.ticket().await.unwrap(), loser.ticket().await.unwrap()];
    for _ in 0..2 {
        assert_eq!(outcome(winner.purchase(&first.ticket, 1).await), Ok(first.purchase_id.clone()));
        assert_eq!(outcome(loser.purchase(&second.ticket, 1).await), Err("sold_out".to_owned()));
        assert_eq!(outcome(loser.buy().await), Err("sold_out".to_owned()));
    }
    proxy.nginx.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis and nginx"]
async fn a_unit_that_comes_back_is_sold_through_nginx() {
    let shop = TestSaleShop::open(CLOSE_LATE).await;
    let proxy = NginxProxy::open(&shop).await;
    shop.sell(1).await;
    proxy.buy(&shop, "ann").await.unwrap();
    assert_eq!(proxy.buy(&shop, "bob").await, Err("sold_out".to_owned()));
    shop.settles_at(0, 1, 0).await;
    shop.close_unpaid().await;
    shop.until("bob gets the unit that ann did not pay", async || proxy.buy(&shop, "bob").await.is_ok()).await;
    proxy.nginx.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis and nginx"]
async fn queue_position_is_streamed_until_purchase_is_decided() {
    let shop = TestSaleShop::open(CLOSE_LATE).await;
    topics::init_order_rate(&shop.cluster.name_servers(), 1).await.unwrap();
    let proxy = NginxProxy::open(&shop).await;
    shop.sell(30).await;
    // With their tickets at hand, all buy before the queue has moved far.
    let mut tickets = Vec::new();
    for user in (0..30).map(|buyer| format!("u{buyer}")) {
        tickets.push((proxy.buyer(&shop, &user).ticket().await.unwrap().ticket, user));
    }
    let mut bought = Vec::new();
    for (ticket, user) in tickets {
        bought.push((outcome(proxy.buyer(&shop, &user).purchase(&ticket, 1).await).unwrap(), user));
    }
    let [(second, early), .., (last, late)] = &bought[1..] else { unreachable!("thirty bought") };
    let mut events = proxy.watch(&shop, late, last).await;
    let position = loop {
        let event = events.next().await.expect("the last buyer still waits");
        assert_eq!(event["state"], "queued", "{event}");
        if let Some(position) = event["position"].as_u64() {
            break position;
        }
    };
    assert!((2..=30).contains(&position), "{position}");
    let mut seen = proxy.buyer(&shop, early).follow(second).await.unwrap();
    assert_eq!(seen.pop().unwrap()["order_id"], second.as_str());
    assert!(seen.iter().all(|event| event["state"] == "queued"), "{seen:?}");
    proxy.nginx.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis and nginx"]
async fn nginx_forwards_a_large_webhook() {
    let shop = TestSaleShop::open(CLOSE_LATE).await;
    let proxy = NginxProxy::open(&shop).await;
    let webhook = shop.http.post(format!("{}/gateway/webhook", proxy.url)).body(" ".repeat(100_000));
    // No order service is behind this nginx, so a forwarded request gets 503.
    assert_eq!(webhook.send().await.unwrap().status(), 503);
    proxy.nginx.stop().await.unwrap();
}
