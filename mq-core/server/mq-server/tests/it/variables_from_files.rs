//! Variables that hold a whole file, as those from a Secret of Kubernetes do. They end with its line break.

use std::fs;

use crate::security::{Operator, SELF_SIGNED};

#[test]
fn credentials_work_with_the_line_break_or_the_mark_of_their_file() {
    let operator = Operator::new();
    let secret = operator.add_admin();
    let mq = operator.up("");
    let list = format!("admin topic list -n {} --tls-ca @{SELF_SIGNED}", mq.address("name server"));
    operator.eventually_succeed(&format!("admin topic list -n {}", mq.address("name server")));
    for (user, secret) in [
        ("admin", format!("{secret}\n")),
        ("admin\r\n", format!("{secret}\r\n")),
        ("admin", format!("\u{feff}{secret}")),
    ] {
        let variables = [("MQ_ACCESS_KEY", user), ("MQ_SECRET_KEY", secret.as_str())];
        let (success, _, error) = operator.run_with(&list, &variables);
        assert!(success, "{variables:?}: {error}");
    }
}

#[test]
fn database_url_works_with_the_line_break_of_its_file() {
    let operator = Operator::new();
    fs::write(operator.path("shop.db"), "").unwrap();
    let url = format!("sqlite://{}", operator.path("shop.db").display());
    let list = |url: &str| operator.run_with("outbox list", &[("MQ_DATABASE", url)]);
    // Both open the database, and find that it lacks the tables.
    assert_eq!(list(&format!("{url}\n")), list(&url));
}
