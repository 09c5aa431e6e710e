//! The environment of `mq`: a variable for each flag of a server, and `MQ_CONF_<key>` for each setting.

use std::collections::BTreeMap;

use clap::{Arg, ArgMatches, Command};

const PREFIX: &str = "MQ_";
pub(crate) const SETTING_PREFIX: &str = "MQ_CONF_";

/// The commands that start a server or read a broker's settings.
const SERVER_COMMANDS: [&str; 7] = ["namesrv", "broker", "up", "console", "doctor", "cluster", "store"];
/// These flags belong to a single call, and `--set` has [`SETTING_PREFIX`].
const FLAGS_WITHOUT_VARIABLE: [&str; 2] = ["set", "skip-damaged"];
/// The flags that stand for a setting, with its key.
const SETTING_FLAGS: [(&str, &str); 11] = [
    ("store", "storePathRootDir"),
    ("bind", "bindAddress"),
    ("port", "listenPort"),
    ("grpc-port", "grpcServerPort"),
    ("namesrv", "namesrvAddr"),
    ("authentication-mode", "authenticationMode"),
    ("tls-mode", "tlsMode"),
    ("tls-ca", "tlsCaPath"),
    ("tls-cert", "tlsCertPath"),
    ("tls-key", "tlsKeyPath"),
    ("tls-node-name", "tlsNodeName"),
];

/// Returns the variables of this process that begin with [`PREFIX`], except service links.
pub(crate) fn variables() -> BTreeMap<String, String> {
    let all = std::env::vars_os()
        .map(|(name, value)| (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned()));
    without_service_links(all.filter(|(name, _)| name.starts_with(PREFIX)).collect())
}

/// Kubernetes describes each Service to every pod of its namespace. For one named `mq` it sets
/// `MQ_PORT=tcp://10.0.0.1:10911`, `MQ_PORT_*` and `MQ_SERVICE_*`.
fn without_service_links(mut variables: BTreeMap<String, String>) -> BTreeMap<String, String> {
    let is_link = |value: &str| ["tcp://", "udp://", "sctp://"].iter().any(|scheme| value.starts_with(scheme));
    let links = variables.iter().filter(|(_, value)| is_link(value));
    let services: Vec<String> = links.filter_map(|(name, _)| name.strip_suffix("_PORT")).map(str::to_owned).collect();
    variables.retain(|name, _| {
        let mut suffixes = services.iter().filter_map(|service| name.strip_prefix(service.as_str()));
        !suffixes.any(|suffix| suffix == "_PORT" || suffix.starts_with("_PORT_") || suffix.starts_with("_SERVICE_"))
    });
    variables
}

/// Gives each flag of a server its variable: `--grpc-port` reads `MQ_GRPC_PORT`. A flag whose setting is among `set_keys`
/// reads none, because `--set` overrides the environment.
pub(crate) fn with_variables(command: Command, set_keys: &[&str]) -> Command {
    let variables = variables();
    let command = command.mut_subcommands(|subcommand| {
        if SERVER_COMMANDS.contains(&subcommand.get_name()) {
            map_flags(subcommand, &|flag| with_variable(flag, &variables, set_keys))
        } else {
            subcommand
        }
    });
    map_flags(command, &|flag| flag.hide_env_values(true))
}

fn map_flags(command: Command, change: &dyn Fn(Arg) -> Arg) -> Command {
    command.mut_args(change).mut_subcommands(|subcommand| map_flags(subcommand, change))
}

fn with_variable(flag: Arg, variables: &BTreeMap<String, String>, set_keys: &[&str]) -> Arg {
    let Some(long) = flag.get_long().filter(|long| !FLAGS_WITHOUT_VARIABLE.contains(long)).map(str::to_owned) else {
        return flag;
    };
    if SETTING_FLAGS.iter().any(|(name, key)| *name == long && set_keys.contains(key)) {
        return flag.env(None::<&'static str>);
    }
    let name = format!("{PREFIX}{}", long.replace('-', "_").to_uppercase());
    let has_value = variables.get(&name).is_some_and(|value| !value.is_empty());
    // An unset variable is attached for the help, unless the flag has another one, such as NAMESRV_ADDR.
    let is_for_help = std::env::var_os(&name).is_none() && flag.get_env().is_none();
    if has_value || is_for_help { flag.env(name) } else { flag }
}

/// Returns the keys that the command line names with `--set`.
pub(crate) fn set_keys(matches: &ArgMatches) -> Vec<&str> {
    if let Some((_, inner)) = matches.subcommand() {
        return set_keys(inner);
    }
    let assignments = matches.try_get_many::<String>("set").ok().flatten().into_iter().flatten();
    assignments.filter_map(|assignment| assignment.split_once('=')).map(|(key, _)| key).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_links_of_kubernetes_are_ignored() {
        let variables = [
            ("MQ_PORT", "tcp://10.0.0.1:10911"),
            ("MQ_CONF_PORT", "tcp://10.0.0.2:80"),
            ("MQ_CONF_PORT_80_TCP_ADDR", "10.0.0.2"),
            ("MQ_CONF_SERVICE_HOST", "10.0.0.2"),
            ("MQ_CONF_LISTEN_PORT", "10921"),
            ("MQ_GRPC_PORT", "8081"),
        ];
        let kept = without_service_links(variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
        assert_eq!(kept.into_keys().collect::<Vec<_>>(), ["MQ_CONF_LISTEN_PORT", "MQ_GRPC_PORT"]);
    }

    #[test]
    fn flags_stand_for_existing_settings() {
        for (flag, key) in SETTING_FLAGS {
            assert!(mq_broker::config::settings().any(|setting| setting.key == key), "--{flag}");
        }
    }
}
