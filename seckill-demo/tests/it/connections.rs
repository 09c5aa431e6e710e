//! Clients that send nothing or read nothing are closed after a timeout, and others are served.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use mq_test_support::eventually_blocking;

/// More than the process has descriptors.
const IDLE: usize = 160;
const DESCRIPTORS: u32 = 128;
/// The time limit of a failing test. Passing tests never wait this long.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The payment gateway. It has the HTTP server of all services, and needs no other process.
struct PaymentGatewayProcess {
    child: Child,
    address: SocketAddr,
}

impl PaymentGatewayProcess {
    fn start(directory: &std::path::Path) -> PaymentGatewayProcess {
        let [port] = mq_testkit::process::free_ports().unwrap();
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        let limited = format!("ulimit -n {DESCRIPTORS} && exec \"$0\" \"$@\"");
        let child = Command::new("sh")
            .args(["-c", &limited, env!("CARGO_BIN_EXE_seckill-demo"), "gateway"])
            .args(["--listen", &address.to_string(), "--gateway-api-key", "known to both sides"])
            .args(["--gateway-webhook-secret", "known to both sides"])
            .args(["--database-url", &shop_platform::database::sqlite_url(&directory.join("gateway.db"))])
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        let gateway = PaymentGatewayProcess { child, address };
        eventually_blocking("the gateway listens", || TcpStream::connect(address));
        gateway
    }

    fn connect(&self) -> TcpStream {
        let socket = TcpStream::connect(self.address).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.set_write_timeout(Some(TIMEOUT)).unwrap();
        socket
    }
}

impl Drop for PaymentGatewayProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

mod smoke {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn idle_and_slow_clients_are_closed_and_the_next_one_is_served() {
        let directory = tempfile::tempdir().unwrap();
        let gateway = PaymentGatewayProcess::start(directory.path());
        let idle: Vec<_> = (0..IDLE).map(|_| gateway.connect()).collect();
        let mut slow = gateway.connect();
        slow.write_all(b"GET /totals HTTP/1.1\r\nHost: ").unwrap();
        let mut without_body = gateway.connect();
        without_body
            .write_all(b"POST /checkout/pi_1 HTTP/1.1\r\nHost: gateway\r\nContent-Length: 10\r\n\r\n{")
            .unwrap();

        // It sends requests forever and reads no response, so that the gateway can send nothing more.
        let mut deaf = gateway.connect();
        let deaf = std::thread::spawn(move || {
            let request = b"GET /openapi.json HTTP/1.1\r\nHost: gateway\r\n\r\n";
            loop {
                if let Err(ended) = deaf.write_all(request) {
                    return ended.kind();
                }
            }
        });

        let mut honest = gateway.connect();
        honest.write_all(b"GET /livez HTTP/1.1\r\nHost: gateway\r\n\r\n").unwrap();
        let mut status = String::new();
        BufReader::new(&honest).read_line(&mut status).unwrap();
        assert_eq!(status, "HTTP/1.1 200 OK\r\n");
        for mut silent in idle.into_iter().chain([slow, without_body]) {
            // A partial request may get a response, but then the connection ends.
            silent.read_to_end(&mut Vec::new()).unwrap();
        }
        let ended = deaf.join().unwrap();
        assert!(matches!(ended, ErrorKind::ConnectionReset | ErrorKind::BrokenPipe), "{ended}");
    }
}
