//! The files that people write, as their editors save them: with a byte order mark, in another encoding, or far too large.

use std::fs;

use crate::security::{Operator, SELF_SIGNED};

/// "中文" in GBK.
const GBK: &[u8] = b"\xd6\xd0\xce\xc4";

const MANIFEST: &str = r#"{"users": {"shop": {"secretFile": "shop.secret", "super": true}}}"#;

/// A command that reads `@file`, and a file for it whose line 2 has `GBK` in a value.
const READERS: [(&str, &str); 7] = [
    ("apply @file", "{\"topics\":\n{\"GBK\": {\"queues\": 1}}}"),
    ("user list -c @file --store @store", "# GBK\nstorePathRootDir=/data/GBK\n"),
    ("user apply @file --store @store", "{\"users\":\n{\"GBK\": {\"secretFile\": \"shop.secret\"}}}"),
    ("user add shop --secret-file @file --store @store", "\nGBK"),
    ("acl import @file --store @store", "# GBK\naccounts: [{accessKey: shop, secretKey: \"secret #GBK\"}]\n"),
    ("outbox list --config @file", "[[database]] # GBK\nurl = \"sqlite://shop #GBK.db\"\n"),
    ("admin topic list -n 127.0.0.1:1 --access-key shop --secret-key-file @file", "\nGBK"),
];

fn with_mark(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").into_bytes()
}

/// Encodes the text as the `>` of Windows PowerShell does.
fn in_utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn with_gbk(text: &str) -> Vec<u8> {
    text.split("GBK").map(str::as_bytes).collect::<Vec<_>>().join(GBK)
}

#[test]
fn setting_applies_however_broker_conf_is_saved() {
    let line = "authenticationEnabled=true\n";
    for (form, bytes) in [
        ("mark", with_mark(line)),
        ("UTF-16", in_utf16(line)),
        ("joined files", [with_mark("# first\n"), with_mark(line)].concat()),
        ("carriage returns", b"# first\rauthenticationEnabled=true\r".to_vec()),
        ("comments in GBK", with_gbk(&format!("# GBK\n{line}! GBK\n"))),
    ] {
        let operator = Operator::new();
        fs::write(operator.path("broker.conf"), bytes).unwrap();
        let mq = operator.up("");
        assert!(mq.stdout_lines.iter().any(|line| line.contains("authentication enforcing")), "{form}");
    }
}

#[test]
fn files_of_users_keys_and_topics_are_read_with_a_byte_order_mark() {
    for encode in [with_mark, in_utf16] {
        let operator = Operator::new();
        let write = |name: &str, text: &str| fs::write(operator.path(name), encode(text)).unwrap();
        write("users.json", MANIFEST);
        write("shop.secret", "secret-of-shop\n");
        operator.succeed("user apply @users.json --store @store");
        let mq = operator.up("");
        write("ca.pem", &fs::read_to_string(operator.path(SELF_SIGNED)).unwrap());
        write("topics.json", r#"[{"topicName": "orders", "readQueueNums": 1, "writeQueueNums": 1, "perm": 6}]"#);
        fs::write(operator.path("plain.secret"), "secret-of-shop").unwrap();

        let flags = format!("-n {} --tls-ca @ca.pem --access-key shop", mq.address("name server"));
        operator
            .eventually_succeed(&format!("admin topic import @topics.json {flags} --secret-key-file @plain.secret"));
        operator.eventually_succeed(&format!("admin topic route orders {flags} --secret-key-file @shop.secret"));
    }
}

#[test]
fn key_of_the_archive_is_read_with_a_byte_order_mark() {
    let operator = Operator::new();
    let [archive, key] = ["archive", "key"].map(|name| operator.path(name));
    fs::create_dir(&archive).unwrap();
    fs::write(&key, with_mark(&"ab".repeat(32))).unwrap();
    operator.configure(&format!(
        "tieredStoreFilePath={}\ntieredStoreEncryptionKeyFile={}",
        archive.display(),
        key.display()
    ));
    assert!(operator.up("").stop().success());
}

#[test]
fn comments_in_gbk_are_ignored_in_yaml_and_toml() {
    let operator = Operator::new();
    let yaml = "# GBK\naccounts:\n  - accessKey: shop # GBK\n    secretKey: \"secret-of-shop\" # GBK\n";
    fs::write(operator.path("acl.yml"), with_gbk(yaml)).unwrap();
    assert_eq!(operator.json("acl import @acl.yml --store @store")[0]["user"], "shop");

    let toml = "# GBK\n[[database]]\nname = \"billing\" # GBK\n";
    fs::write(operator.path("relay.toml"), with_gbk(toml)).unwrap();
    let error = operator.fail("outbox list --config @relay.toml");
    assert!(error.contains("billing") && error.contains("url_env"), "{error}");
}

#[test]
fn value_in_gbk_is_rejected_with_its_line() {
    let operator = Operator::new();
    for (command, text) in READERS {
        fs::write(operator.path("file"), with_gbk(text)).unwrap();
        let error = operator.fail(command);
        assert!(error.contains("line 2 is not text in UTF-8"), "{command}: {error}");
    }
}

#[test]
fn broker_conf_in_utf16_without_its_mark_is_rejected() {
    let operator = Operator::new();
    fs::write(operator.path("broker.conf"), &in_utf16("authenticationEnabled=true\n")[2..]).unwrap();
    let error = operator.fail("user list -c @broker.conf --store @store");
    assert!(error.contains("line 1 is not text in UTF-8"), "{error}");
}

#[test]
fn huge_file_is_rejected_with_the_limit() {
    let operator = Operator::new();
    // The file is sparse, and its first line is a comment.
    fs::write(operator.path("file"), "#").unwrap();
    fs::File::options().append(true).open(operator.path("file")).unwrap().set_len(1 << 30).unwrap();
    let commands = READERS.map(|(command, _)| command);
    for command in commands.into_iter().chain(["admin topic list -n 127.0.0.1:1 --tls-ca @file"]) {
        let error = operator.fail(command);
        assert!(error.contains("larger than the limit of"), "{command}: {error}");
    }
}

#[test]
fn huge_line_of_broker_conf_is_rejected_with_the_limit() {
    let operator = Operator::new();
    operator.configure(&"x".repeat(1 << 20));
    let error = operator.fail("user list -c @broker.conf --store @store");
    assert!(error.contains("line 2 is longer than the limit of 64 KiB"), "{error}");
}
