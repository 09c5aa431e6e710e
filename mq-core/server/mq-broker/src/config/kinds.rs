//! Kinds of values: which texts of `broker.conf` each takes, and how a value is shown. The settings themselves are in
//! `table.rs`.

use std::borrow::Cow;
use std::fmt::Display;
use std::net::SocketAddr;
use std::ops::{Bound, RangeBounds};
use std::str::FromStr;
use std::time::Duration;

use super::Host;

/// The limit for times. Longer ones mean never, and their sums would overflow.
const CENTURY: Duration = Duration::from_secs(100 * 365 * 86_400);
/// Limit of a name, so that the topics named after it (with `rmq_sys_SYNC_BROKER_MEMBER_` before it) have valid names.
const MAX_NAME_BYTES: usize = 100;

/// Why a text is not a valid value.
pub(super) enum SettingValueError {
    /// The text is not one of the values that are expected.
    Expected(Cow<'static, str>),
    /// Like `Expected`, for a text that an error must not quote.
    Secret(Cow<'static, str>),
    /// RocketMQ takes the value, but this broker does not, for this reason.
    Unsupported(&'static str),
}

pub(super) trait SettingCodec<T>: Sync {
    /// Names the values, with unit and limits, for errors and for `docs/reference/settings.md`.
    fn expected(&self) -> Cow<'static, str>;

    fn read(&self, text: &str) -> Result<T, SettingValueError>;

    /// Returns the text that [`SettingCodec::read`] turns into `value`, or `None` if `value` stands for no value.
    fn show(&self, value: &T) -> Option<String>;

    fn invalid(&self) -> SettingValueError {
        SettingValueError::Expected(self.expected())
    }
}

pub(super) struct BoolCodec;

impl SettingCodec<bool> for BoolCodec {
    fn expected(&self) -> Cow<'static, str> {
        "true or false".into()
    }

    fn read(&self, text: &str) -> Result<bool, SettingValueError> {
        text.to_ascii_lowercase().parse().map_err(|_| self.invalid())
    }

    fn show(&self, value: &bool) -> Option<String> {
        Some(value.to_string())
    }
}

/// Whole numbers within limits, and their unit.
pub(super) struct IntegerCodec<R>(pub(super) R, pub(super) &'static str);

impl<T: FromStr + Display + PartialOrd, R: RangeBounds<T> + Sync> SettingCodec<T> for IntegerCodec<R> {
    fn expected(&self) -> Cow<'static, str> {
        let Self(limits, unit) = self;
        let text = match (limits.start_bound(), limits.end_bound()) {
            (Bound::Included(min), Bound::Included(max)) => format!("{min} to {max} {unit}"),
            (Bound::Included(min), _) => format!("at least {min} {unit}"),
            _ => format!("a number of {unit}"),
        };
        text.into()
    }

    fn read(&self, text: &str) -> Result<T, SettingValueError> {
        text.parse().ok().filter(|value| self.0.contains(value)).ok_or_else(|| SettingCodec::<T>::invalid(self))
    }

    fn show(&self, value: &T) -> Option<String> {
        Some(value.to_string())
    }
}

/// Times, as numbers of a unit of so many milliseconds.
pub(super) struct DurationCodec {
    unit: &'static str,
    unit_ms: u64,
}

pub(super) const MILLISECONDS: DurationCodec = DurationCodec { unit: "milliseconds", unit_ms: 1 };
pub(super) const SECONDS: DurationCodec = DurationCodec { unit: "seconds", unit_ms: 1000 };

impl SettingCodec<Duration> for DurationCodec {
    fn expected(&self) -> Cow<'static, str> {
        format!("a number of {}", self.unit).into()
    }

    fn read(&self, text: &str) -> Result<Duration, SettingValueError> {
        let count: u64 = text.parse().map_err(|_| self.invalid())?;
        Ok(Duration::from_millis(count.saturating_mul(self.unit_ms)).min(CENTURY))
    }

    fn show(&self, value: &Duration) -> Option<String> {
        Some((value.as_millis() / u128::from(self.unit_ms)).to_string())
    }
}

/// A fixed set of named values.
pub(super) struct EnumCodec<T: 'static>(pub(super) &'static [(&'static str, T)]);

impl<T: Copy + PartialEq + Sync> SettingCodec<T> for EnumCodec<T> {
    fn expected(&self) -> Cow<'static, str> {
        self.0.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(" or ").into()
    }

    fn read(&self, text: &str) -> Result<T, SettingValueError> {
        self.0.iter().find(|(name, _)| *name == text).map(|(_, value)| *value).ok_or_else(|| self.invalid())
    }

    fn show(&self, value: &T) -> Option<String> {
        self.0.iter().find(|(_, known)| known == value).map(|(name, _)| (*name).to_owned())
    }
}

/// Values that their type parses and prints. The text says what is expected.
pub(super) struct FromStrCodec(pub(super) &'static str);

pub(super) const HOST: FromStrCodec = FromStrCodec("an IP address or the name of a host");

impl<T: FromStr + Display> SettingCodec<T> for FromStrCodec {
    fn expected(&self) -> Cow<'static, str> {
        self.0.into()
    }

    fn read(&self, text: &str) -> Result<T, SettingValueError> {
        text.parse().map_err(|_| SettingCodec::<T>::invalid(self))
    }

    fn show(&self, value: &T) -> Option<String> {
        Some(value.to_string())
    }
}

/// Values with functions of their own.
pub(super) struct FnCodec<T> {
    pub(super) expected: &'static str,
    pub(super) read: fn(&str) -> Option<T>,
    pub(super) show: fn(&T) -> Option<String>,
}

impl<T> SettingCodec<T> for FnCodec<T> {
    fn expected(&self) -> Cow<'static, str> {
        self.expected.into()
    }

    fn read(&self, text: &str) -> Result<T, SettingValueError> {
        (self.read)(text).ok_or_else(|| self.invalid())
    }

    fn show(&self, value: &T) -> Option<String> {
        (self.show)(value)
    }
}

/// Values of another kind that a function then adjusts or checks.
pub(super) struct ValidatingCodec<K, T>(pub(super) K, pub(super) fn(T) -> Result<T, SettingValueError>);

impl<T, K: SettingCodec<T>> SettingCodec<T> for ValidatingCodec<K, T> {
    fn expected(&self) -> Cow<'static, str> {
        self.0.expected()
    }

    fn read(&self, text: &str) -> Result<T, SettingValueError> {
        self.0.read(text).and_then(self.1)
    }

    fn show(&self, value: &T) -> Option<String> {
        self.0.show(value)
    }
}

/// Names of brokers and clusters: topics are named after them. RocketMQ allows dots here, although clients cannot
/// send to such a topic.
pub(super) const NAME: ValidatingCodec<FnCodec<String>, String> = ValidatingCodec(
    FnCodec {
        expected: "a name of letters, digits and % | _ - .",
        read: |text| mq_protocol::topic::check_topic(&text.replace('.', "-")).ok().map(|_| text.to_owned()),
        show: |name| Some(name.clone()),
    },
    |name| {
        if name.len() > MAX_NAME_BYTES {
            return Err(SettingValueError::Expected("a name of at most 100 letters".into()));
        }
        Ok(name)
    },
);

/// `host:port` of each server. The names are resolved for each connection.
pub(super) const ADDRESSES: FnCodec<Vec<String>> = FnCodec {
    expected: "host:port of each name server, with ; between them,",
    read: |text| {
        let addresses = text.split(';').map(str::trim).filter(|address| !address.is_empty());
        addresses.map(|address| has_port(address).then(|| address.to_owned())).collect()
    },
    show: |addresses| Some(addresses.join(";")),
};

pub(super) fn has_port(address: &str) -> bool {
    let host_and_port = address.rsplit_once(':');
    let by_name = host_and_port.filter(|(host, port)| host.parse::<Host>().is_ok() && port.parse::<u16>().is_ok());
    address.parse::<SocketAddr>().is_ok() || by_name.is_some_and(|(host, _)| !host.contains(':'))
}
