//! Writes the tables of `docs/reference/settings.md` from the table of settings.
//!
//! `BLESS=1 cargo test -p mq-broker settings_page` writes them into the page; read the difference.

use std::fmt::Write;

use mq_test_support::assert_golden_text;

use super::kinds::HOST;
use super::setting::{Setting, SettingChangePolicy, SettingScope};
use super::{BrokerConfig, table};

const PAGE: &str = include_str!("../../../../../docs/reference/settings.md");

/// The values that the page does not name, because the key, its default or its help shows them.
const OBVIOUS_VALUES: &[&str] =
    &["true or false", "a port", "a file", "a directory", "a name", "a text", "a DNS name", HOST.0];

/// Returns the setting as a line of `broker.conf` with its default, and its unit or its values in parentheses.
fn key_and_values(setting: &Setting) -> String {
    let Setting { key, default, .. } = setting;
    let line = if default.is_empty() { format!("`{key}`") } else { format!("`{key}={default}`") };
    let expected = setting.expected();
    let values = expected.trim_end_matches(',');
    if values == setting.default || OBVIOUS_VALUES.contains(&values) {
        return line;
    }
    format!("{line} ({})", values.trim_start_matches("a number of ").replace('|', "\\|"))
}

fn rows(settings: &[Setting]) -> String {
    let mut rows = String::from("| setting | change | meaning |\n|---|---|---|\n");
    for setting in settings {
        let change = match setting.change {
            SettingChangePolicy::AtOnce => "live",
            SettingChangePolicy::NextStart => "restart",
            SettingChangePolicy::Never => "file",
        };
        let scope = match setting.scope {
            SettingScope::Local => "",
            SettingScope::Replicated => ", replicated",
            SettingScope::Retention => ", retention",
            SettingScope::Archive => ", archive",
            SettingScope::Identical => ", identical",
        };
        writeln!(rows, "| {} | {change}{scope} | {} |", key_and_values(setting), setting.help)
            .expect("a string takes it");
    }
    rows
}

/// Returns the page with tables for the present settings.
fn written() -> String {
    let mut page = PAGE.to_owned();
    for (section, settings) in table::SECTIONS {
        let heading = format!("\n## {section}\n\n");
        let start = page.find(&heading).unwrap_or_else(|| panic!("the page has no section {section}")) + heading.len();
        let length =
            page[start..].split_inclusive('\n').take_while(|line| line.starts_with('|')).map(str::len).sum::<usize>();
        page.replace_range(start..start + length, &rows(settings));
    }
    page
}

#[test]
fn settings_page_matches_the_table() {
    assert_golden_text("../../../docs/reference/settings.md", &written());
}

#[test]
fn defaults_are_shown_as_in_the_table() {
    let config =
        BrokerConfig { broker_name: "$HOSTNAME".into(), store_root: "$HOME/store".into(), ..BrokerConfig::default() };
    let values = config.values();
    for setting in table::settings() {
        assert_eq!(values.get(setting.key).map_or("", String::as_str), setting.default, "{}", setting.key);
        assert!(setting.help.ends_with('.'), "{} has a sentence of help", setting.key);
    }
}

#[test]
fn setting_applies_at_once_when_its_field_is_live() {
    let values =
        ["", "0", "1", "7", "4096", "5000", "false", "true", "05", "4", "C", "/x", "a:1", "ASYNC_FLUSH", "POP", "PROM"];
    let before = BrokerConfig::default();
    for setting in table::settings() {
        let changes_live = values.iter().any(|value| {
            let mut config = before.clone();
            setting.set(&mut config, value).is_ok() && config.live != before.live
        });
        assert_eq!(changes_live, setting.change == SettingChangePolicy::AtOnce, "{}", setting.key);
    }
}

#[test]
fn every_setting_round_trips_through_its_text() {
    let text = "brokerIP1=broker\nmetricsPromExporterHost=localhost\nmetricsExporterType=PROM\n\
        serverChannelMaxIdleTimeSeconds=0\nflushDiskType=ASYNC_FLUSH\nnamesrvAddr=a:1;b:2\ndefaultMessageRequestMode=POP\n\
        brokerIP2=b\nhaListenPort=1\ngrpcServerPort=1\nhaMasterAddress=a:1\ntlsCertPath=/c\ntlsKeyPath=/k\n\
        tlsCaPath=/a\ntlsMode=preferred\nauthenticationEnabled=true\nauthorizationEnabled=true\naclEnable=false\n\
        objectStoreBucket=b\nobjectStoreEndpoint=http://s3\ntieredStoreFilePath=/t\ntieredStoreEncryptionKeyFile=/e";
    let mut config = BrokerConfig::default();
    config.apply(text).expect("valid");
    let values = config.values();
    assert_eq!(values.len() + 3, table::settings().count(), "only the three secrets are never shown");
    let mut again = BrokerConfig { store_root: config.store_root.clone(), ..BrokerConfig::default() };
    assert_eq!(again.apply(&super::java_properties::print(values)), Ok(Vec::new()));
    assert_eq!(again, config);
}
