//! Decides the TLS mode of a URL, and rejects the modes that sqlx would weaken.

use crate::error::UrlError;
use crate::query::{UrlOption, key};

/// Each mode demands more than the one before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TlsMode {
    Disabled,
    Preferred,
    Required,
    VerifyCa,
    VerifyFull,
}

impl TlsMode {
    /// Reads the names of libpq, MySQL, MariaDB's JDBC driver and Go's driver for MySQL.
    pub(crate) fn parse(option: &UrlOption) -> Result<Self, UrlError> {
        match key(&option.value).as_str() {
            "disable" | "disabled" => Ok(Self::Disabled),
            // With `allow`, libpq uses TLS if the server demands it. sqlx 0.9.1 never does.
            "allow" | "prefer" | "preferred" => Ok(Self::Preferred),
            "require" | "required" | "trust" | "skipverify" => Ok(Self::Required),
            "verifyca" => Ok(Self::VerifyCa),
            "verifyfull" | "verifyidentity" => Ok(Self::VerifyFull),
            _ => Err(UrlError::UnknownTlsMode(option.name.clone())),
        }
    }
}

/// What the options of a URL say about TLS.
#[derive(Default)]
pub(crate) struct TlsRequest {
    /// The value of `sslmode`.
    pub(crate) mode: Option<TlsMode>,
    /// The strictest mode that another option asks for.
    implied: Option<TlsMode>,
}

impl TlsRequest {
    pub(crate) fn imply(&mut self, mode: TlsMode) {
        self.implied = self.implied.max(Some(mode));
    }

    /// Reads a flag that asks for the mode `on` or `off`. Some drivers take a mode's name instead.
    pub(crate) fn read_flag(&mut self, option: &UrlOption, on: TlsMode, off: Option<TlsMode>) -> Result<(), UrlError> {
        let mode = match option.flag() {
            Some(true) => Some(on),
            Some(false) => off,
            None => Some(TlsMode::parse(option)?),
        };
        self.implied = self.implied.max(mode);
        Ok(())
    }

    /// Returns the mode that the options ask for. JDBC's drivers ignore their older flags beside `sslmode`.
    pub(crate) fn requested(&self, is_jdbc: bool) -> TlsMode {
        let mode = if is_jdbc { self.mode.or(self.implied) } else { self.mode.max(self.implied) };
        mode.unwrap_or(TlsMode::Preferred)
    }
}

/// Returns the one of `names` that stands for the mode: disabled, preferred, required, or fully verified.
///
/// sqlx 0.9.1 adds a CA to the system's roots instead of replacing them, so `verify-ca` would accept the public certificate of any
/// host. In the weaker modes it ignores the CA, which libpq and MySQL's client would check.
pub(crate) fn mode_name(mode: TlsMode, has_ca: bool, names: [&'static str; 4]) -> Result<&'static str, UrlError> {
    let [disabled, preferred, required, verified] = names;
    match mode {
        TlsMode::Disabled => Ok(disabled),
        TlsMode::Preferred if !has_ca => Ok(preferred),
        TlsMode::Required if !has_ca => Ok(required),
        TlsMode::VerifyFull => Ok(verified),
        _ => Err(UrlError::WeakVerification),
    }
}
