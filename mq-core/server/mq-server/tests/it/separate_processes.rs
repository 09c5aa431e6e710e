//! Name server and broker as processes of their own.

use mq_protocol::codes::response;

use crate::process::{MqProcess, run_mq};
use crate::wire::WireClient;

#[test]
fn broker_registers_with_a_late_or_restarted_name_server_and_unregisters() {
    let directory = tempfile::tempdir().expect("a directory");
    let [port] = mq_net::free_ports().expect("a port").map(|port| port.to_string());
    let at = format!("127.0.0.1:{port}");
    let store = directory.path().to_str().expect("a plain path");
    let mut broker = MqProcess::start(&["broker", "--store", store, "--port", "0", "-n", &at]);
    let name_server = || {
        let mut mq = MqProcess::start(&["namesrv", "--port", &port]);
        mq.wait_until_ready();
        mq
    };

    let first = name_server();
    let mut client = WireClient::connect(first.address("name server "));
    client.wait_for_route_code("TBW102", response::SUCCESS);
    broker.wait_until_ready();
    WireClient::connect(broker.broker()).send("orders", "one");
    client.wait_for_route_code("orders", response::SUCCESS);

    first.kill();
    let second = name_server();
    let mut client = WireClient::connect(second.address("name server "));
    client.wait_for_route_code("orders", response::SUCCESS);

    assert!(broker.stop().success());
    assert_eq!(client.route("orders"), response::TOPIC_NOT_EXIST, "it unregistered before it ended");
    assert!(second.stop().success());
}

#[test]
fn broker_serves_with_a_warning_when_it_has_no_name_server() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = directory.path().to_str().expect("a plain path");
    let mut broker = MqProcess::start(&["broker", "--store", store, "--port", "0"]);
    broker.wait_until_ready();
    assert!(
        broker.stdout_lines.iter().any(|line| line.starts_with("registered   nowhere")),
        "{:?}",
        broker.stdout_lines
    );
    assert_eq!(WireClient::connect(broker.broker()).send("orders", "one").queue_offset.0, 0);
    assert!(broker.stop().success());
}

/// Runs an `mq admin` command that must succeed. Returns its standard output and its standard error.
fn admin(name_server: &MqProcess, command: &str) -> (String, String) {
    let line = format!("admin -n {} {command}", name_server.address("name server "));
    let (success, output, errors) = run_mq(&line.split(' ').collect::<Vec<_>>());
    assert!(success, "{line}: {errors}");
    (output, errors)
}

#[test]
fn name_server_with_a_controller_keeps_changed_settings() {
    let directory = tempfile::tempdir().expect("a directory");
    let controller = directory.path().to_str().expect("a plain path");
    // The controller's member address must not change with the port.
    let arguments = ["namesrv", "--port", "0", "--controller", controller, "--advertise", "127.0.0.1:9"];
    let first = MqProcess::ready_with_environment(&arguments, &[]);
    admin(&first, "namesrv set orderMessageEnable=true");
    first.kill();

    let second = MqProcess::ready_with_environment(&arguments, &[]);
    let (settings, _) = admin(&second, "namesrv config orderMessageEnable --json");
    assert_eq!(serde_json::from_str::<serde_json::Value>(&settings).expect("JSON")[0]["value"], true, "{settings}");
}

#[test]
fn static_order_warns_of_a_name_server_that_hides_or_forgets_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = directory.path().to_str().expect("a plain path");
    let name_server = MqProcess::ready_with_environment(&["namesrv", "--port", "0"], &[]);
    let address = name_server.address("name server ");
    let at = address.to_string();
    let arguments = ["broker", "--store", store, "--port", "0", "-n", &at, "--set", "brokerName=a"];
    let _broker = MqProcess::ready_with_environment(&arguments, &[]);
    WireClient::connect(address).wait_for_route_code("TBW102", response::SUCCESS);
    admin(&name_server, "topic create orders");

    for is_enabled in [false, true] {
        admin(&name_server, &format!("namesrv set orderMessageEnable={is_enabled}"));
        let (_, warnings) = admin(&name_server, "topic order orders --set a:2");
        assert_eq!(warnings.contains("ignore this order"), !is_enabled, "{warnings}");
        assert!(warnings.contains("--kv-config"), "{warnings}");
    }
}
