//! The forms in which people give a time to `mq`.

use serde_json::Value;

use crate::admin::AdminCli;
use crate::process::{MqProcess, run_mq, run_mq_with_environment};

/// One second, in every form. The local ones are eight hours ahead of UTC.
const FORMS: [&str; 6] = [
    "20231115061320",
    "1700000000",
    "1700000000000",
    "2023-11-15 06:13:20.000",
    "2023-11-15 06:13:20.000+08:00",
    "2023-11-14T22:13:20Z",
];

/// Runs `mq` eight hours ahead of UTC, and returns its JSON.
fn json_in_shanghai(cli: &AdminCli, words: &[&str]) -> Value {
    let arguments = [words, &["--json", "--namesrv", cli.name_server.as_str()]].concat();
    let (success, output, error) = run_mq_with_environment(&arguments, &[("TZ", "CST-8")]);
    assert!(success, "{words:?}: {error}");
    serde_json::from_str(&output).unwrap()
}

#[test]
fn every_form_of_a_time_means_the_same_second() {
    let directory = tempfile::tempdir().unwrap();
    let mq = MqProcess::up(directory.path(), &[]);
    let cli = AdminCli { name_server: mq.address("name server").to_string() };
    cli.json("topic create orders");
    cli.json("message send orders paid --key order-7");
    cli.wait_for_json("message query orders order-7");
    for form in FORMS {
        json_in_shanghai(&cli, &["admin", "group", "create", "packers", "--from", form]);
        let groups = json_in_shanghai(&cli, &["admin", "group", "list"]);
        let group = groups.as_array().unwrap().iter().find(|row| row["group"] == "packers").unwrap();
        assert_eq!(group["starts_from"], "2023-11-15T06:13:20.000+08:00", "{form}");
        let plan = json_in_shanghai(&cli, &["admin", "offset", "reset", "packers", "orders", "--to", form]);
        let queues = plan.as_array().unwrap();
        assert!(!queues.is_empty() && queues.iter().all(|queue| queue["to"] == 0), "{form} skips a message: {plan}");
        let explanation = json_in_shanghai(&cli, &["explain", "order-7", "--since", form]);
        assert!(!explanation["timeline"].as_array().unwrap().is_empty(), "{form}: {explanation}");
    }
    assert!(mq.stop().success());
}

#[test]
fn every_flag_rejects_an_implausible_time() {
    for command in [
        "admin offset reset packers orders --to",
        "admin group create packers --from",
        "admin group pause packers --until",
        "admin message read orders --from",
        "admin message read orders --until",
        "admin message repeat packers --topic orders --from",
        "explain order-7 --since",
        "outbox compare --since",
        "store restore --until",
    ] {
        for (time, year) in [("0", "1970"), ("2612-05-02T00:00:00Z", "2612")] {
            // The arguments are read in order, so `--help` keeps a command from running that accepts the time.
            let arguments: Vec<&str> = command.split(' ').chain([time, "--help"]).collect();
            let (success, _, error) = run_mq(&arguments);
            assert!(!success && error.contains(year), "{command} {time}: {error}");
        }
    }
}
