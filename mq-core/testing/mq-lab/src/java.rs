//! Starts the JVM of a program that uses Apache's Java client.

use std::path::Path;
use std::process::Command;

use mq_testkit::apache::jvm;

/// Returns the command up to the program's class path. The client writes its logs and temporary files below `home`.
#[must_use]
pub fn client(home: &Path) -> Command {
    let mut java = jvm(home);
    // On a busy machine a JVM may need more than the default of 3 s to notice that it is connected. The client then fails the
    // start of a consumer, and does not try again. It has no setter for this timeout.
    java.arg("-Dcom.rocketmq.remoting.client.connect.timeout=30000");
    // The program runs for a minute or so, so optimizing its code does not pay.
    java.args(["-XX:TieredStopAtLevel=1", "-Xmx256m"]);
    java
}

/// Returns the environment variable with which the client uses TLS, and verifies certificates with this CA.
#[must_use]
pub fn tls_variable(ca: &Path) -> (&'static str, String) {
    let tls = "-Dtls.enable=true -Dtls.test.mode.enable=false -Dtls.client.authServer=true";
    ("JDK_JAVA_OPTIONS", format!("{tls} \"-Dtls.client.trustCertPath={}\"", ca.display()))
}
