//! A crowd that views a flash sale and tries to buy, through nginx. The same client also requests a static file, for comparison.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use flash_sale::admission::proofs;
use flash_sale::admission::tickets::Ticket;
use futures_util::{StreamExt, TryStreamExt, stream};
use reqwest::{Client, Method, RequestBuilder, Response, StatusCode};
use seckill_demo::stack::api_client;
use serde_json::json;
use shop_platform::http::http_client;

const CONNECTIONS: usize = 64;
/// About as long as the state of a sale.
const STATIC_FILE_BYTES: usize = 400;

/// Lets the nginx of a stack in `data` serve a small file. Call it before the stack starts.
pub(crate) fn add_static_file(data: &Path) -> Result<()> {
    let directory = data.join("nginx");
    std::fs::create_dir_all(&directory)?;
    std::fs::write(directory.join("static"), "x".repeat(STATIC_FILE_BYTES))?;
    Ok(std::fs::write(directory.join("demo-static.conf"), "location = /static { root .; }\n")?)
}

/// Returns the requests a second of visitors who each read the static file twice.
pub(crate) async fn static_file_rate(nginx: SocketAddr, visitors: u32) -> Result<f64> {
    rate(nginx, visitors, async |visitor| {
        for _ in 0..2 {
            visitor.request(Method::GET, "static").send().await?.error_for_status()?.bytes().await?;
        }
        Ok(2)
    })
    .await
}

/// Returns the requests a second of buyers who each do what the sale's page does.
pub(crate) async fn sale_rate(nginx: SocketAddr, sale: &str, buyers: u32) -> Result<f64> {
    rate(nginx, buyers, async |buyer| {
        buyer.request(Method::GET, &format!("sales/{sale}")).send().await?.error_for_status()?.bytes().await?;
        let Some(challenge) = unless_sold_out(buyer.request(Method::GET, &format!("sales/{sale}/challenge"))).await?
        else {
            return Ok(2);
        };
        let proof = proofs::solve(challenge.json().await?).context("the challenge was not solved")?;
        let session = api_client::session(&format!("crowd-{}", buyer.number));
        let post = |path: &str| buyer.request(Method::POST, &format!("sales/{sale}/{path}")).bearer_auth(&session);
        let Some(ticket) = unless_sold_out(post("tickets").json(&json!({"proof": proof}))).await? else { return Ok(3) };
        let Ticket { ticket, .. } = ticket.json().await?;
        unless_sold_out(post(&format!("purchases/{ticket}")).json(&json!({}))).await?;
        Ok(4)
    })
    .await
}

async fn unless_sold_out(request: RequestBuilder) -> Result<Option<Response>> {
    let response = request.send().await?;
    if response.status() != StatusCode::CONFLICT {
        return Ok(Some(response.error_for_status()?));
    }
    let problem = response.text().await?;
    ensure!(problem.contains("sold_out"), "a buyer got {problem}");
    Ok(None)
}

struct Visitor {
    http: Client,
    nginx: SocketAddr,
    number: u32,
}

impl Visitor {
    /// Each visitor has an address of its own, as a proxy in front of nginx would report it.
    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let address = Ipv4Addr::from_bits(Ipv4Addr::new(10, 0, 0, 0).to_bits() + self.number);
        self.http
            .request(method, format!("http://{}/{path}", self.nginx))
            .header("x-forwarded-for", address.to_string())
    }
}

/// `visit` returns the number of its requests.
async fn rate(nginx: SocketAddr, visitors: u32, visit: impl AsyncFn(Visitor) -> Result<u32>) -> Result<f64> {
    let http = http_client();
    let started = Instant::now();
    let visits = stream::iter(0..visitors).map(|number| visit(Visitor { http: http.clone(), nginx, number }));
    let requests = visits.buffer_unordered(CONNECTIONS).try_fold(0, async |sum, requests| Ok(sum + requests)).await?;
    Ok(f64::from(requests) / started.elapsed().as_secs_f64())
}
