//! A row of the table of settings, with functions to set and show its value. The rows themselves are in `table.rs`.

use std::borrow::Cow;

use super::kinds::{SettingCodec, SettingValueError};
use super::{BrokerConfig, ConfigError};

/// When a tool's change takes effect while the broker runs (25).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingChangePolicy {
    /// At once: running code reads these settings from `LiveConfig`.
    AtOnce,
    NextStart,
    /// Only `broker.conf` and the command line can set it. Otherwise anybody who can connect could move the broker, or
    /// lock it out of its own files.
    Never,
}

/// How the nodes of one broker share a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingScope {
    /// Each node has its own value.
    Local,
    /// A tool changes it at the master, and slaves copy the change.
    Replicated,
    /// It is replicated, and a node also keeps messages at least as long as its master did (`InheritedSettings`).
    Retention,
    /// It locates the archive. A node that does not find its master's branch there cannot lead.
    Archive,
    /// The master of a group rejects a replica with another value.
    Identical,
}

/// A setting of `broker.conf`.
pub struct Setting {
    /// Its name in `broker.conf`.
    pub key: &'static str,
    /// The value in `broker.conf` that means the same as no value. It is empty if there is none. `$HOME` and
    /// `$HOSTNAME` stand for the machine's.
    pub default: &'static str,
    pub change: SettingChangePolicy,
    pub scope: SettingScope,
    value: &'static dyn SettingAccessor,
    /// Explains the setting to operators.
    pub help: &'static str,
}

pub(super) const fn setting(
    key: &'static str,
    default: &'static str,
    change: SettingChangePolicy,
    value: &'static dyn SettingAccessor,
) -> Setting {
    Setting { key, default, change, scope: SettingScope::Local, value, help: "" }
}

impl Setting {
    pub(super) const fn help(self, help: &'static str) -> Self {
        Self { help, ..self }
    }

    pub(super) const fn shared(self, scope: SettingScope) -> Self {
        Self { scope, ..self }
    }

    /// Returns true if the default is a value that every machine has.
    pub(super) fn has_fixed_default(&self) -> bool {
        !self.default.is_empty() && !self.default.starts_with('$')
    }

    /// Returns the allowed values, with unit and limits.
    #[must_use]
    pub fn expected(&self) -> Cow<'static, str> {
        self.value.expected()
    }

    pub(super) fn set(&self, config: &mut BrokerConfig, text: &str) -> Result<(), ConfigError> {
        let key = self.key;
        let value = || text.to_owned();
        self.value.set(config, text).map_err(|error| match error {
            SettingValueError::Expected(expected) => ConfigError::Value { key, value: value(), expected },
            SettingValueError::Secret(expected) => ConfigError::Secret { key, expected },
            SettingValueError::Unsupported(reason) => ConfigError::Unsupported { key, value: value(), reason },
        })
    }

    /// Returns the text that sets the present value, or `None` if there is no value. `config` does not change.
    pub(super) fn show(&self, config: &mut BrokerConfig) -> Option<String> {
        self.value.show(config)
    }
}

/// A value in the configuration. `show` changes nothing: it takes `&mut` because one function finds the field for
/// reading and for writing.
pub(super) trait SettingAccessor: Sync {
    fn expected(&self) -> Cow<'static, str>;
    fn set(&self, config: &mut BrokerConfig, text: &str) -> Result<(), SettingValueError>;
    fn show(&self, config: &mut BrokerConfig) -> Option<String>;
}

/// A field, and the kind of its values.
pub(super) struct ConfigField<T: 'static, K>(pub(super) fn(&mut BrokerConfig) -> &mut T, pub(super) K);

impl<T, K: SettingCodec<T>> SettingAccessor for ConfigField<T, K> {
    fn expected(&self) -> Cow<'static, str> {
        self.1.expected()
    }

    fn set(&self, config: &mut BrokerConfig, text: &str) -> Result<(), SettingValueError> {
        *(self.0)(config) = self.1.read(text)?;
        Ok(())
    }

    fn show(&self, config: &mut BrokerConfig) -> Option<String> {
        self.1.show((self.0)(config))
    }
}

/// A setting of RocketMQ for which this broker has only one behaviour. It has the values that mean this behaviour, the
/// first of which tools see, and the reason why others are rejected.
pub(super) struct FixedValueSetting(pub(super) &'static [&'static str], pub(super) &'static str);

impl SettingAccessor for FixedValueSetting {
    fn expected(&self) -> Cow<'static, str> {
        self.0.join(" or ").into()
    }

    fn set(&self, _: &mut BrokerConfig, text: &str) -> Result<(), SettingValueError> {
        if self.0.iter().any(|value| value.eq_ignore_ascii_case(text)) {
            Ok(())
        } else {
            Err(SettingValueError::Unsupported(self.1))
        }
    }

    fn show(&self, _: &mut BrokerConfig) -> Option<String> {
        Some(self.0[0].to_owned())
    }
}
