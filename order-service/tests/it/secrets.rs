//! The program prints no secret of its environment.

use std::process::Command;

const SECRET: &str = "hunter2";

#[test]
fn help_errors_and_logs_contain_no_password() {
    let database = format!("mysql://shop:{SECRET}@127.0.0.1/orders");
    let long_enough = "a key of more than sixteen bytes";
    let cases = [
        ("serve --help", "DATABASE_URL", database.clone(), "DATABASE_URL"),
        ("serve --help", "GATEWAY_URL", format!("http://shop:{SECRET}@gateway"), "GATEWAY_URL"),
        ("serve --help", "DATABASE_URL", format!("{database}\n"), "--database-url"),
        ("analytics --help", "DATABASE_URL", database.clone(), "DATABASE_URL"),
        ("serve", "GATEWAY_API_KEY", SECRET.to_owned(), "a secret has at least"),
        ("serve", "PRESET_USERS", format!(":{SECRET}"), "needs a name"),
        ("analytics", "DATABASE_URL", format!("mysql://shop:{SECRET}#@127.0.0.1/orders"), "URL is malformed"),
        ("analytics", "DATABASE_URL", database.replace("mysql", "oracle"), "without its driver"),
    ];
    for (arguments, variable, value, expected) in cases {
        let output = Command::new(env!("CARGO_BIN_EXE_order-service"))
            .args(arguments.split(' '))
            .envs([("RUST_LOG", "trace"), ("LISTEN", "127.0.0.1:0"), ("GATEWAY_API_KEY", long_enough)])
            .env("GATEWAY_WEBHOOK_SECRET", long_enough)
            .env("SESSION_KEY", long_enough)
            .env(variable, &value)
            .output()
            .unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(printed.contains(expected) && !printed.contains(SECRET), "{variable}={value} {arguments}: {printed}");
    }
}
