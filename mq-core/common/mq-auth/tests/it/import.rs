use mq_auth::{Action, Resource, import_plain_acl};

use crate::{NOW, accepts, address};

const FILE: &str = "
globalWhiteRemoteAddresses:
  - 10.10.103.*
accounts:
  - accessKey: shop
    secretKey: 12345678
    whiteRemoteAddress:
    defaultTopicPerm: DENY
    defaultGroupPerm: SUB
    topicPerms:
      - orders=PUB|SUB
    groupPerms:
      - audit=DENY
  - accessKey: operator
    secretKey: another-secret
    admin: true
";

#[test]
fn accounts_become_users_with_the_same_rights() {
    let import = import_plain_acl(FILE).unwrap();
    assert!(accepts(&import.users, "shop", "12345678", NOW));
    assert!(import.users.get("operator").unwrap().is_super());
    let shop = import.users.get("shop").unwrap();
    let resources =
        [Resource::topic("orders"), Resource::topic("other"), Resource::group("audit"), Resource::group("other")];
    let allowed = resources.map(|resource| shop.authorize(address("10.0.0.1"), resource, &[Action::Sub]).is_allowed());
    assert_eq!(allowed, [true, false, false, true]);
    assert_eq!(import.warnings.len(), 1, "{:?}", import.warnings);
}

#[test]
fn errors_quote_no_secret() {
    for (from, to) in
        [("secretKey: another-secret", "secretKey: [another-secret"), ("true", "another-secret"), ("PUB|SUB", "ALL")]
    {
        let error = import_plain_acl(&FILE.replace(from, to)).unwrap_err();
        assert!(!format!("{error} {error:?}").contains("another-secret"), "{error}");
    }
}
