//! The twelve commands for users and access lists, over TLS as the Super user in `conf/tools.yml`.

use mq_testkit::security::TestSecurity;
use tempfile::TempDir;

use super::MqadminJvm;
use crate::secured_broker::{SecuredBroker, Transport};

const USERS: &str = "#UserName #Password #UserType #UserStatus";
const ENTRIES: &str = "#Subject #PolicyType #Resource #Actions #SourceIp #Decision";

/// Commands with their whole output, in which one space stands for any number. `$BROKER` is the cluster's broker, and `$OTHER`
/// belongs to another cluster. The order matters: later rows use what earlier ones create.
const ROWS: &[(&str, &[&str])] = &[
    ("createUser -b $BROKER -u shop -p first-secret", &["create user to $BROKER success."]),
    ("createUser -c DefaultCluster -u shop-admin -p second-secret -t Super", &["create user to $BROKER success."]),
    // A broker stores no passwords.
    ("getUser -b $BROKER -u shop", &[USERS, "shop null Normal enable"]),
    ("getUser -b $BROKER -u nobody", &[]),
    ("updateUser -b $BROKER -u shop -p third-secret", &["update user to $BROKER success."]),
    ("updateUser -b $BROKER -u shop -s disable", &["update user to $BROKER success."]),
    ("updateUser -c DefaultCluster -u shop-admin -t Normal", &["update user to $BROKER success."]),
    (
        "listUser -c DefaultCluster -f shop",
        &[USERS, "shop null Normal disable", "shop-admin null Normal enable", "get user from $BROKER success."],
    ),
    (
        "createAcl -b $BROKER -s User:shop -r Topic:orders,Group:shop-* -a Pub,Sub -d Allow",
        &["create acl to $BROKER success."],
    ),
    (
        "updateAcl -c DefaultCluster -s User:shop -r Topic:orders -a Pub -i 10.0.0.0/8 -d Deny",
        &["update acl to $BROKER success."],
    ),
    (
        "getAcl -b $BROKER -s User:shop",
        &[
            ENTRIES,
            "User:shop Custom Topic:orders [Pub] [10.0.0.0/8] Deny",
            "User:shop Custom Group:shop-* [Pub, Sub] [] Allow",
        ],
    ),
    ("deleteAcl -b $BROKER -s User:shop -r Topic:orders", &["delete acl to $BROKER success."]),
    ("listAcl -c DefaultCluster", &[ENTRIES, "User:shop Custom Group:shop-* [Pub, Sub] [] Allow"]),
    ("listAcl -b $BROKER -s User:shop -r Topic:orders", &[]),
    // Without passwords, `copyUser` can only update users that the target has.
    ("createUser -b $OTHER -u shop -p fourth-secret", &["create user to $OTHER success."]),
    ("copyUser -f $BROKER -t $OTHER -u shop", &["copy user of shop from $BROKER to $OTHER success."]),
    ("getUser -b $OTHER -u shop", &[USERS, "shop null Normal disable"]),
    ("copyAcl -f $BROKER -t $OTHER", &["copy acl of User:shop from $BROKER to $OTHER success."]),
    ("getAcl -b $OTHER -s User:shop", &[ENTRIES, "User:shop Custom Group:shop-* [Pub, Sub] [] Allow"]),
    ("deleteAcl -c DefaultCluster -s User:shop", &["delete acl to $BROKER success."]),
    ("getAcl -b $BROKER -s User:shop", &[]),
    ("deleteUser -b $BROKER -u shop", &["delete user to $BROKER success."]),
    ("listUser -b $BROKER -f shop", &[USERS, "shop-admin null Normal enable"]),
];

fn start_tools(broker: &SecuredBroker) -> MqadminJvm {
    let home = broker.directory.path();
    let credentials =
        format!("accessKey: {}\nsecretKey: {}\n", TestSecurity::ADMIN, TestSecurity::secret(TestSecurity::ADMIN));
    std::fs::create_dir_all(home.join("conf")).unwrap();
    std::fs::write(home.join("conf/tools.yml"), credentials).unwrap();
    let mut environment = broker.environment();
    environment.push(("ROCKETMQ_HOME", home.display().to_string()));
    MqadminJvm::start_with(&broker.directory, &broker.mq.name_server.to_string(), environment)
}

#[test]
#[ignore = "needs mqadmin"]
fn commands_for_users_and_access_lists_print_their_expected_output() {
    let broker = SecuredBroker::start(&[]);
    let other_directory = TempDir::new().unwrap();
    let mut other = broker.security.mq(other_directory.path(), mq_lab::SHORT_TIMES).unwrap();
    other.start().unwrap();
    let with_values = |text: &str| {
        text.replace("$BROKER", &broker.mq.broker.to_string()).replace("$OTHER", &other.broker.to_string())
    };
    let mut tools = start_tools(&broker);
    let transport = broker.transport_during(|| {
        // The first command loads the JVM's classes. It may time out and be repeated, so it must not create anything.
        tools.run("listUser -c DefaultCluster", "");
        for (line, expected) in ROWS {
            let output = tools.run(&with_values(line), "");
            let printed: Vec<_> =
                output.lines().map(|text| text.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
            let expected: Vec<_> = expected.iter().copied().map(with_values).collect();
            assert_eq!(printed, expected, "mqadmin {line}; the broker logged:\n{}", broker.mq.log());
            println!("PASS mqadmin {line}");
        }
        let output = tools.run(&with_values("copyUser -f $BROKER -t $OTHER -u shop-admin"), "");
        assert!(output.contains("a new user needs a password"), "{output}");
    });
    assert_eq!(transport, Transport::Tls);
    broker.assert_no_rejections();
}
