//! Users: a disabled one, and one with an access list, quotas, and a rotated secret whose predecessor is still valid.

use mq_admin::UserAdmin;
use mq_client::Message;
use mq_protocol::body::{AclInfo, Password, PolicyEntryInfo, PolicyInfo, Quotas, UserChange, UserInfo};

use crate::upgrade::clients::{Clients, SECRET, block_on, retry};

const NEXT_SECRET: &str = "the-next-secret-of-the-shop-user";
/// 100 years.
const GRACE_PERIOD_MS: u64 = 100 * 365 * 24 * 3600 * 1000;
const QUOTAS: Quotas =
    Quotas { messages_per_second: Some(1000), bytes_per_second: Some(1_000_000), connections: Some(50) };

pub(super) fn write(clients: &Clients) {
    let users = user_admin(clients);
    create_user(&users, "former", "disable");
    create_user(&users, "shop", "enable");
    block_on(users.create_acl(&AclInfo { subject: "User:shop".to_owned(), policies: policies() })).all().unwrap();
    let change = UserChange {
        username: "shop".to_owned(),
        password: Some(Password(NEXT_SECRET.to_owned())),
        grace_period_ms: GRACE_PERIOD_MS,
        quotas: QUOTAS,
    };
    block_on(users.change_user(&change)).all().unwrap();
}

pub(super) fn check(clients: &Clients) {
    let users = user_admin(clients);
    for (_, details) in block_on(users.list_user_details(None)).all().unwrap() {
        let summaries: Vec<String> =
            details.iter().map(|user| format!("{} {} {}", user.username, user.user_type, user.user_status)).collect();
        assert_eq!(summaries, ["admin Super enable", "former Normal disable", "shop Normal enable"]);
        assert_eq!(details[2].quotas, QUOTAS);
        assert_eq!(details[2].policies, policies());
    }
    for secret in [SECRET, NEXT_SECRET] {
        let shop = clients.producer_of("shop", secret);
        retry("the shop sends an invoice", || shop.send(Message::new("invoices", "invoice")));
        assert!(block_on(shop.send(Message::new("parcels", "denied"))).is_err());
    }
    // The change makes each broker save its users again.
    create_user(&users, "newcomer", "enable");
}

fn user_admin(clients: &Clients) -> UserAdmin {
    retry("the masters are found", || clients.admin.users(None))
}

fn create_user(users: &UserAdmin, name: &str, status: &str) {
    let user = UserInfo {
        username: name.to_owned(),
        password: Some(Password(SECRET.to_owned())),
        user_type: Some("Normal".to_owned()),
        user_status: Some(status.to_owned()),
    };
    block_on(users.create_user(&user)).all().unwrap();
}

fn policies() -> Vec<PolicyInfo> {
    let entry = |resource: &str, decision: &str, source_ips: Vec<String>| PolicyEntryInfo {
        resource: resource.to_owned(),
        actions: vec!["Pub".to_owned()],
        source_ips,
        decision: decision.to_owned(),
    };
    let entries = vec![
        entry("Topic:invoices", "Allow", vec!["127.0.0.1".to_owned()]),
        entry("Topic:parcels", "Deny", Vec::new()),
    ];
    vec![PolicyInfo { policy_type: Some("Custom".to_owned()), entries }]
}
