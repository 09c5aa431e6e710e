//! Splits the query of a URL into its options, and decodes them.

use percent_encoding::percent_decode_str;

use crate::error::UrlError;

pub(crate) struct UrlOption {
    /// The name as the user has written it.
    pub(crate) name: String,
    /// The [`key`] of the name.
    pub(crate) key: String,
    pub(crate) value: String,
}

impl UrlOption {
    /// Accepts each spelling of the JDBC drivers and of Go's. `None`: the value is no flag.
    pub(crate) fn flag(&self) -> Option<bool> {
        match self.value.to_ascii_lowercase().as_str() {
            "" | "1" | "true" | "yes" => Some(true),
            "0" | "false" | "no" => Some(false),
            _ => None,
        }
    }
}

/// Makes the drivers' spellings of a name equal, such as `ssl-mode`, `ssl_mode` and `sslMode`.
pub(crate) fn key(name: &str) -> String {
    name.replace(['_', '-'], "").to_ascii_lowercase()
}

/// In a form, `+` stands for a space. For libpq it is a plus.
pub(crate) fn parse(query: &str, is_form: bool) -> Result<Vec<UrlOption>, UrlError> {
    let mut options = Vec::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        // Go's and Python's libraries write `options=-c+name%3Dvalue`, which has no meaning with a plus.
        let is_plus_a_space = is_form || (name == "options" && !value.contains("%20") && !value.contains(' '));
        let value = if is_plus_a_space { decode(&value.replace('+', " "))? } else { decode(value)? };
        let name = decode(name)?;
        options.push(UrlOption { key: key(&name), name, value });
    }
    Ok(options)
}

fn decode(text: &str) -> Result<String, UrlError> {
    Ok(percent_decode_str(text).decode_utf8().map_err(|_| UrlError::Malformed)?.into_owned())
}
