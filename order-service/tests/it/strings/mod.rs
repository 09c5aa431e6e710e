//! Sends injection payloads and names in any script in every string of every request, on every database. The strings are those of
//! the OpenAPI documents, so a new field cannot be forgotten. `responses.txt` has the responses, and `BLESS=1` rewrites it.

mod openapi;

use std::collections::{BTreeMap, BTreeSet};

use mq_test_support::{assert_golden_text, eventually};
use order_service::interfaces;
use order_service::logistics;
use reqwest::{Method, RequestBuilder, Response};
use serde_json::{Value, json};
use shop_platform::clock::Clock;
use shop_platform::http::{ADMIN_HEADER, MerchantKey, Problem};
use shop_platform::partners::CarrierClient;
use shop_platform::signature::{NONCE_HEADER, SIGNATURE_HEADER, Secret, TIMESTAMP_HEADER};
use shop_simulators::partners::{PartnerSimulator, PartnersOptions};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use self::openapi::{FieldValues, OpenApiOperation, RequestFieldKey};
use crate::shop::{ADMIN, TestShop, listen};
use crate::support::{DatabaseEngine, EmptyDatabase, on_each_database};

/// Some have no space and only ASCII, so that they pass for an id and reach the database.
fn payloads() -> [String; 7] {
    let longer_than_a_column = "'".repeat(300);
    [
        "'/**/OR/**/'1'='1",
        "\\'; DROP TABLE orders; --",
        "%",
        "\"$1?_<script>{{7*7}}../",
        "红包🧧شايe\u{301}",
        "a\0b",
        &longer_than_a_column,
    ]
    .map(str::to_owned)
}

impl OpenApiOperation<'_> {
    /// Returns the request of a buyer who is also an operator and a merchant.
    fn request(&self, shop: &TestShop, base: &str, mut strings: FieldValues) -> RequestBuilder {
        let url = self.url(base, &strings);
        let body = self.body(&strings);
        let target = url.as_str().strip_prefix(base).unwrap();
        let signed = format!("{target}\n{body}");
        let signature = merchant_key().sign(&strings[TIMESTAMP_HEADER], &strings[NONCE_HEADER], signed.as_bytes());
        strings.entry(SIGNATURE_HEADER.to_owned()).or_insert(signature);
        let request = shop.http.request(self.method.clone(), url).header(ADMIN_HEADER, ADMIN).body(body);
        let headers = self.parameters().filter(|(location, _)| *location == "header");
        let request = headers.fold(request, |request, (_, name)| request.header(name, strings[name].as_bytes()));
        request.bearer_auth(shop.access.session("ann").token)
    }

    /// Returns values with which the request succeeds, so that only the payload decides the response.
    async fn valid_strings(&self, shop: &TestShop) -> FieldValues {
        let new = Uuid::now_v7().to_string();
        let mut strings = json!({
            "id": if self.path.starts_with("/sales/") { "sale" } else { new.as_str() },
            "order_id": new, "purchase_id": new, "key": new, "idempotency-key": new, NONCE_HEADER: new,
            TIMESTAMP_HEADER: (Clock::system().now_ms() / 1000).to_string(),
            "user": "ann", "user_id": "ann", "recipient": "ann", "password": "in the open", "order": "parcel",
            "product": "book", "name": "A book", "currency": "CNY", "sale_id": "sale", "channel": "sms", "text": "Hello",
            "payment_id": new, "method": "pm_card_visa", "return_url": "http://127.0.0.1:9/",
        });
        if self.path == "/orders/{id}/pay" {
            strings["id"] = json!(shop.place("ann", &new).await.row.id);
        }
        serde_json::from_value(strings).unwrap()
    }

    /// Returns the line of the table: the different responses to the payloads in this field.
    async fn line(&self, shop: &TestShop, base: &str, (location, name): RequestFieldKey<'_>) -> String {
        let label = format!("{} {} {}, {location} {name}", self.service, self.method, self.path);
        let mut responses = BTreeSet::new();
        // HTTP has no header with NUL.
        for payload in payloads().into_iter().filter(|payload| location != "header" || !payload.contains('\0')) {
            let mut strings = self.valid_strings(shop).await;
            let payload = if name == "return_url" { format!("{}{payload}", strings[name]) } else { payload };
            strings.insert(name.to_owned(), payload.clone());
            let response = self.request(shop, base, strings).send().await.unwrap();
            responses.insert(classify(response, name, &payload).await.unwrap_or_else(|fault| format!("FAULT {fault}")));
        }
        format!("{label}: {}", Vec::from_iter(responses).join(", "))
    }
}

fn merchant_key() -> Secret {
    Secret::new("shared")
}

/// Returns the status and the problem's name. Fails if the service fails, or responds with another text in this field.
async fn classify(response: Response, name: &str, payload: &str) -> Result<String, String> {
    let status = response.status();
    let reply: Value = response.json().await.map_err(|error| format!("{status} for {payload:?}: {error}"))?;
    let fault = format!("{status} for {payload:?}: {reply}");
    if !status.is_success() {
        let problem = serde_json::from_value::<Problem>(reply).ok();
        let problem = problem.filter(|problem| status.is_client_error() && !problem.detail().is_empty());
        return Ok(format!("{} {}", status.as_u16(), problem.ok_or(fault)?.name()));
    }
    let rows = reply.as_array().map_or(std::slice::from_ref(&reply), Vec::as_slice);
    let is_unchanged = rows.iter().filter_map(|row| row.get(name)).all(|text| text == payload);
    if is_unchanged { Ok(status.as_u16().to_string()) } else { Err(fault) }
}

/// Starts the services that [`TestShop`] lacks and whose requests have strings. Returns the addresses of all, by their names.
async fn start_others(
    shop: &TestShop,
    [own, source]: &[EmptyDatabase; 2],
    stop: &CancellationToken,
) -> BTreeMap<&'static str, String> {
    let db = own.connect().await;
    let clock = Clock::system();
    let (listener, partners) = listen().await;
    let admin_token = Some(Secret::new(ADMIN));
    let options = PartnersOptions { db, clock: clock.clone(), secret: merchant_key(), admin_token };
    tokio::spawn(PartnerSimulator::open(options).await.unwrap().run(listener.into(), stop.clone()));

    let (listener, logistics) = listen().await;
    let carrier = CarrierClient::new(&partners, MerchantKey { secret: merchant_key(), clock });
    let context = crate::support::context(own, &shop.cluster.name_servers()).await;
    tokio::spawn(logistics::open(context.clone(), carrier).await.unwrap().run(listener.into(), stop.clone()));

    let (listener, analytics) = listen().await;
    order_service::schemas::ORDERS.migrate(&source.connect().await).await.unwrap();
    let (service, _) = shop_analytics::open(context, source.url.clone()).await.unwrap();
    tokio::spawn(service.run(listener.into(), stop.clone()));
    BTreeMap::from([
        ("orders", shop.url().to_owned()),
        ("gateway", shop.gateway_url.clone()),
        ("red-packets", shop.packets_url.clone()),
        ("partners", partners),
        ("logistics", logistics),
        ("analytics", analytics),
    ])
}

/// Makes an order, a charge, a packet and a sale, which an injected condition would find.
async fn add_rows(shop: &TestShop) {
    assert_eq!(shop.webhook(&shop.order_to_pay("ann").await).await, (200, "paid".into()));
    let sale = json!({ "id": "sale", "product": "book", "unit_price_minor": 500, "units": 1 });
    shop.post("ann", "sales", &sale).await.error_for_status().unwrap();
    eventually("the packet exists", async || shop.packets().await == 1).await;
}

async fn names_come_back_as_they_were_written(shop: &TestShop) {
    for name in ["红包 🧧", "شاي أخضر", "Ω'; -- \\ \" <b>", "e\u{301}te\u{301}"] {
        let request = shop.request(Method::PUT, "", "products/named").header(ADMIN_HEADER, ADMIN);
        request
            .json(&json!({ "name": name, "price_minor": 5, "total_units": 1 }))
            .send()
            .await
            .unwrap()
            .error_for_status()
            .unwrap();
        let products: Vec<Value> = shop.get("ann", "products").await.json().await.unwrap();
        assert!(products.iter().any(|product| product["name"] == name), "{name}");
    }
}

async fn every_string_is_stored_or_rejected(engine: DatabaseEngine) {
    let (shop, stop) = (TestShop::on(engine).await, CancellationToken::new());
    let databases = [EmptyDatabase::new(engine).await, EmptyDatabase::new(DatabaseEngine::Sqlite).await];
    let _stops = stop.drop_guard_ref();
    let addresses = start_others(&shop, &databases, &stop).await;
    add_rows(&shop).await;
    let mut lines = Vec::new();
    for (service, document) in interfaces::openapi().into_iter().chain(shop_simulators::openapi()) {
        let document = json!(*document);
        for operation in OpenApiOperation::all(service, &document) {
            for field in operation.fields() {
                lines.push(operation.line(&shop, &addresses[service], field).await);
            }
        }
    }
    let faults: Vec<_> = lines.iter().filter(|line| line.contains("FAULT")).collect();
    assert!(faults.is_empty(), "{faults:#?}");
    lines.sort();
    assert_golden_text("tests/it/strings/responses.txt", &(lines.join("\n") + "\n"));
    names_come_back_as_they_were_written(&shop).await;
}

on_each_database!(every_string_is_stored_or_rejected);
