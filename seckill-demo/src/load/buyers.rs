//! The buyers of a load. Each has a session of his own and one of many loopback addresses. Whatever he can prepare is ready before
//! the clock starts.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use anyhow::Result;
use flash_sale::buyer::{self, BuyerRequestError};
use reqwest::header::{HeaderMap, HeaderValue};
use reqwest::{Client, Response, StatusCode, Url};
use serde::Serialize;
use serde_json::{Value, json};
use shop_platform::access::AccessControl;
use shop_platform::http::{Problem, http_client_builder};

/// A buyer who has waited this long for a response leaves.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The kind of response that a buyer's request got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PurchaseResponseKind {
    /// The buyer has a unit, and his order follows.
    Accepted,
    /// The gate did not respond to the service. A checkback finds out whether the buyer has a unit.
    InDoubt,
    SoldOut,
    Limited,
    Closed,
    TooManyRequests,
    /// Any other rejection, for example because the broker or the gate is down.
    OtherRejection,
    /// The service did not respond. The buyer may have a unit.
    Missing,
}

/// Gets what the flash sale wants from a buyer before his purchase. Returns the URL to which he posts the purchase.
async fn purchase_url(http: &Client, sale_url: &str, session: &str) -> Result<Url> {
    let ticket = match buyer::Buyer::new(http, sale_url, session).ticket().await {
        Ok(ticket) => format!("/{}", ticket.ticket),
        // The sale without a queue has no tickets.
        Err(BuyerRequestError::Rejected(problem)) if problem.status() == StatusCode::NOT_FOUND => String::new(),
        Err(error) => return Err(error.into()),
    };
    Ok(Url::parse(&format!("{sale_url}/purchases{ticket}"))?)
}

/// Creates the buyers of one sale.
#[derive(Clone, Debug)]
pub(super) struct BuyerFactory {
    sale_url: String,
    /// Each client sends from an address of its own.
    clients: Vec<Client>,
}

impl BuyerFactory {
    pub(super) fn new(sale_url: &str, addresses: u16) -> Result<Self> {
        let clients = (0..addresses).map(address).map(client_from).collect::<Result<_>>()?;
        Ok(Self { sale_url: sale_url.to_owned(), clients })
    }

    /// Prepares a buyer, who has solved his proof of work then.
    pub(super) fn buyer(&self, number: usize, access: &AccessControl) -> impl Future<Output = Result<Buyer>> + use<> {
        let http = self.clients[number % self.clients.len()].clone();
        let session = access.session(&format!("buyer-{number}")).token;
        let sale_url = self.sale_url.clone();
        async move {
            let url = purchase_url(&http, &sale_url, &session).await?;
            Ok(Buyer { http, url, session })
        }
    }
}

/// Returns a client whose requests come from this loopback address. macOS has only 127.0.0.1, so there the client names the address
/// in headers. nginx and the demo's flash sale trust these headers from 127.0.0.1.
pub(crate) fn client_from(address: Ipv4Addr) -> Result<Client> {
    if cfg!(target_os = "linux") {
        return Ok(http_client_builder().local_address(IpAddr::from(address)).build()?);
    }
    let mut headers = HeaderMap::new();
    for name in ["x-forwarded-for", "x-real-ip"] {
        headers.insert(name, HeaderValue::from_str(&address.to_string())?);
    }
    Ok(http_client_builder().default_headers(headers).build()?)
}

/// The addresses begin with 127.0.1.1, because other programs use 127.0.0.1.
pub fn address(number: u16) -> Ipv4Addr {
    let [_, block] = (number / 254 + 1).to_be_bytes();
    let [_, host] = (number % 254 + 1).to_be_bytes();
    Ipv4Addr::new(127, 0, block, host)
}

/// One purchase that waits for its moment.
#[derive(Debug)]
pub(super) struct Buyer {
    http: Client,
    url: Url,
    session: String,
}

impl Buyer {
    pub(super) async fn buy(self) -> PurchaseResponseKind {
        let request = self.http.post(self.url).bearer_auth(self.session).timeout(RESPONSE_TIMEOUT).json(&json!({}));
        match request.send().await {
            Ok(response) => read(response).await.unwrap_or(PurchaseResponseKind::Missing),
            Err(_) => PurchaseResponseKind::Missing,
        }
    }
}

async fn read(response: Response) -> reqwest::Result<PurchaseResponseKind> {
    if response.status().is_success() {
        let bought: Value = response.json().await?;
        return Ok(if bought["state"] == "in_doubt" {
            PurchaseResponseKind::InDoubt
        } else {
            PurchaseResponseKind::Accepted
        });
    }
    if response.status() == StatusCode::TOO_MANY_REQUESTS {
        return Ok(PurchaseResponseKind::TooManyRequests);
    }
    let problem: Problem = response.json().await?;
    Ok(match problem.name() {
        "sold_out" => PurchaseResponseKind::SoldOut,
        "limited" => PurchaseResponseKind::Limited,
        "closed" => PurchaseResponseKind::Closed,
        _ => PurchaseResponseKind::OtherRejection,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buyers_have_addresses_of_their_own() {
        let addresses: std::collections::BTreeSet<_> = (0..=super::super::MAX_ADDRESSES).map(address).collect();
        assert_eq!(addresses.len(), usize::from(super::super::MAX_ADDRESSES) + 1);
        assert_eq!([address(0), address(254)], [Ipv4Addr::new(127, 0, 1, 1), Ipv4Addr::new(127, 0, 2, 1)]);
    }
}
