//! The shop obeys the options of its database URL, or rejects them.

use mq_testkit::database::{DatabaseKind, DatabaseServer};
use sea_orm::ConnectionTrait;
use shop_platform::database;
use tokio::task::block_in_place;

use crate::databases::program;
use crate::support::on_servers;

/// Returns the error of `order-service migrate orders`.
async fn migrate(url: &str) -> Result<(), String> {
    let output = program(url).args(["migrate", "orders"]).output().await.unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
}

on_servers!(options_are_obeyed_or_rejected: mariadb, postgres);

async fn options_are_obeyed_or_rejected(kind: DatabaseKind) {
    let server = block_in_place(|| DatabaseServer::start_with_tcp(kind, &[])).unwrap();
    let owner = database::connect(&server.url(None)).await.unwrap();
    let (create_user, url, verified) = if kind == DatabaseKind::Postgres {
        let url = server.tcp_url("shop", "postgres") + "?search_path=billing&";
        ("CREATE USER shop SUPERUSER PASSWORD 'Xk+9ab'", url, "sslrootcert=system")
    } else {
        let url = server.tcp_url("shop", "billing") + "?";
        ("GRANT ALL ON *.* TO shop IDENTIFIED BY 'Xk+9ab'", url, "tls=true")
    };
    for statement in [create_user, "CREATE SCHEMA billing"] {
        owner.execute_unprepared(statement).await.unwrap();
    }
    let url = format!("{url}password=Xk+9ab");
    let ca = format!("ssl-ca={}", server.tcp().tls.authority.display());
    for (query, expected) in [(verified, "invalid peer certificate"), (ca.as_str(), "verify-full")] {
        let error = migrate(&format!("{url}&{query}")).await.unwrap_err();
        assert!(error.contains(expected), "{query}: {error}");
    }
    migrate(&format!("{url}&sslmode=verify-full&{ca}")).await.unwrap();
    owner.execute_unprepared("SELECT count(*) FROM billing.orders").await.unwrap();
}
