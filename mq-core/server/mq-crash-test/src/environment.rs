//! Points the user's commands at the test's broker, and keeps inherited variables from naming another one.

use anyhow::{Result, ensure};
use tokio::process::Command;

/// These variables name a broker, or hold credentials, which the test's broker does not take. Spring ignores case and separators
/// in a name, so the list omits them.
const BROKER_PREFIXES: [&str; 6] =
    ["namesrv", "rocketmq", "checkbackbroker", "checkbackaccesskey", "checkbacksecretkey", "checkbacktls"];
/// Java's system properties override the variables that the test sets. They are inherited in JAVA_TOOL_OPTIONS and the like.
const BROKER_PROPERTIES: [&str; 2] = ["-Dcheckback.broker", "-Drocketmq.name"];

/// The addresses of the test's servers.
pub(crate) struct BrokerAddresses {
    pub(crate) name_servers: String,
    pub(crate) grpc: String,
}

impl BrokerAddresses {
    pub(crate) fn apply(&self, command: &mut Command) {
        for (name, _) in std::env::vars_os() {
            if is_broker_variable(&name.to_string_lossy()) {
                command.env_remove(name);
            }
        }
        command.env("NAMESRV_ADDR", &self.name_servers).env("CHECKBACK_BROKER", &self.grpc);
    }
}

/// Fails if a variable names a broker among other settings. Removing it could point the service at another database.
pub(crate) fn reject_overrides() -> Result<()> {
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy();
        ensure!(
            !overrides_broker(&name, &value.to_string_lossy()),
            "the variable {name} names a broker, which the service would use instead of the test's: remove that setting"
        );
    }
    Ok(())
}

fn is_broker_variable(name: &str) -> bool {
    let letters = letters(name);
    name.starts_with("MQ_") || BROKER_PREFIXES.iter().any(|prefix| letters.starts_with(prefix))
}

fn overrides_broker(name: &str, value: &str) -> bool {
    if letters(name) == "springapplicationjson" {
        let has_key = |key: &str| value.contains(&format!("\"{key}\""));
        return has_key("checkback.broker") || (has_key("checkback") && has_key("broker"));
    }
    value.split_whitespace().any(|word| BROKER_PROPERTIES.iter().any(|property| word.starts_with(property)))
}

fn letters(name: &str) -> String {
    name.to_ascii_lowercase().replace(['_', '.', '-'], "")
}

#[cfg(test)]
mod tests {
    use mq_client::SecurityOptions;

    use super::*;

    #[test]
    fn only_the_variables_of_a_broker_are_removed() {
        let removed = ["MQ_NAMESRV", "MQ_DATABASE", "checkback.broker", "CHECKBACK_TLSCAFILE", "ROCKETMQ_NAME_SERVER"];
        for name in removed.into_iter().chain(SecurityOptions::VARIABLES) {
            assert!(is_broker_variable(name), "{name}");
        }
        for name in ["DATABASE_URL", "CHECKBACK_GROUP", "MQTT_HOST", "SPRING_DATASOURCE_URL"] {
            assert!(!is_broker_variable(name), "{name}");
        }
    }

    #[test]
    fn broker_among_other_settings_is_an_override() {
        for (name, value, expected) in [
            ("JAVA_TOOL_OPTIONS", "-Xmx1g -Dcheckback.broker=prod:8081", true),
            ("JDK_JAVA_OPTIONS", "-Drocketmq.namesrv.addr=prod:9876", true),
            ("JAVA_TOOL_OPTIONS", "-Xmx1g -Dcheckback.group=orders", false),
            ("SPRING_APPLICATION_JSON", r#"{"checkback": {"broker": "prod:8081"}}"#, true),
            ("SPRING_APPLICATION_JSON", r#"{"checkback.broker": "prod:8081"}"#, true),
            ("SPRING_APPLICATION_JSON", r#"{"checkback": {"group": "orders"}}"#, false),
        ] {
            assert_eq!(overrides_broker(name, value), expected, "{name}={value}");
        }
    }
}
