//! Translates the options of a PostgreSQL URL, and libpq's variables, into the options of sqlx.

use std::env;

use url::Url;

use crate::error::UrlError;
use crate::ignored::require_harmless;
use crate::query::{UrlOption, key};
use crate::tls::{TlsMode, TlsRequest, mode_name};

/// The variables of libpq that sqlx does not read, each with the key of the option that overrides it.
const UNREAD_VARIABLES: [(&str, &str); 10] = [
    ("PGCHANNELBINDING", "channelbinding"),
    ("PGGSSENCMODE", "gssencmode"),
    ("PGREQUIREAUTH", "requireauth"),
    ("PGREQUIREPEER", "requirepeer"),
    ("PGSERVICE", "service"),
    ("PGSSLCERTMODE", "sslcertmode"),
    ("PGSSLCRL", "sslcrl"),
    ("PGSSLCRLDIR", "sslcrldir"),
    ("PGSSLMINPROTOCOLVERSION", "sslminprotocolversion"),
    ("PGTARGETSESSIONATTRS", "targetsessionattrs"),
];

/// Adds the options to a URL that has none.
pub(crate) fn apply(url: &mut Url, options: &[UrlOption], is_jdbc: bool, schema: Option<&str>) -> Result<(), UrlError> {
    let mut tls = TlsRequest::default();
    let mut ca = None;
    let mut search_paths = Vec::new();
    for option in options {
        let value = option.value.as_str();
        match option.key.as_str() {
            "sslmode" => tls.mode = Some(TlsMode::parse(option)?),
            "ssl" if is_jdbc => tls.read_flag(option, TlsMode::VerifyFull, None)?,
            "ssl" | "requiressl" => tls.read_flag(option, TlsMode::Required, None)?,
            "sslaccept" if value == "strict" => tls.imply(TlsMode::VerifyFull),
            "sslrootcert" | "sslca" => ca = Some(value),
            "searchpath" | "currentschema" | "options[searchpath]" => search_paths.push(value.to_owned()),
            // Prisma takes one exact name.
            "schema" => search_paths.push(quote(value)),
            "options" => {
                search_paths.extend(search_path_in(value));
                append(url, "options", value);
            }
            "applicationname" => append(url, "application_name", value),
            "dbname" | "host" | "hostaddr" | "password" | "port" | "sslcert" | "sslkey" | "user" => {
                append(url, &option.key, value);
            }
            _ if is_own_option_of_sqlx(&option.name) => append(url, &option.name, value),
            _ => require_harmless(option)?,
        }
    }
    for (name, key) in UNREAD_VARIABLES {
        if options.iter().all(|option| option.key != key)
            && let Some(option) = variable(name, key)
        {
            require_harmless(&option)?;
        }
    }
    apply_tls(url, tls, ca, is_jdbc)?;
    apply_search_path(url, &search_paths, schema)
}

fn is_own_option_of_sqlx(name: &str) -> bool {
    name == "statement-cache-capacity" || (name.starts_with("options[") && name.ends_with(']'))
}

fn append(url: &mut Url, name: &str, value: &str) {
    url.query_pairs_mut().append_pair(name, value);
}

fn variable(name: &str, key: &str) -> Option<UrlOption> {
    let value = env::var(name).ok().filter(|value| !value.is_empty())?;
    Some(UrlOption { name: name.to_owned(), key: key.to_owned(), value })
}

fn apply_tls(url: &mut Url, mut tls: TlsRequest, ca: Option<&str>, is_jdbc: bool) -> Result<(), UrlError> {
    // sqlx 0.9.1 takes a misspelt PGSSLMODE for `prefer`.
    if tls.mode.is_none()
        && let Some(option) = variable("PGSSLMODE", "sslmode").or_else(|| variable("PGREQUIRESSL", "requiressl"))
    {
        tls.read_flag(&option, TlsMode::Required, None)?;
    }
    let ca_variable = variable("PGSSLROOTCERT", "sslrootcert").map(|option| option.value);
    let mut has_ca = true;
    match (ca, ca_variable.as_deref()) {
        (Some("system"), _) | (None, Some("system")) => {
            if tls.mode.is_none() {
                tls.imply(TlsMode::VerifyFull);
            }
            // sqlx would open a file named `system`. An empty file adds nothing to the system's roots.
            append(url, "sslrootcert", "/dev/null");
        }
        (Some(file), _) => append(url, "sslrootcert", file),
        // sqlx reads the variable.
        (None, Some(_)) => {}
        (None, None) => match default_ca() {
            Some(file) if tls.requested(is_jdbc) >= TlsMode::Required => append(url, "sslrootcert", &file),
            _ => has_ca = false,
        },
    }
    let names = ["disable", "prefer", "require", "verify-full"];
    append(url, "sslmode", mode_name(tls.requested(is_jdbc), has_ca, names)?);
    Ok(())
}

/// Returns the file that libpq uses without `sslrootcert`, if it exists.
fn default_ca() -> Option<String> {
    let file = env::home_dir()?.join(".postgresql/root.crt");
    file.exists().then(|| file.display().to_string())
}

/// `schema` may choose among the schemas of the URL's path, as for `search_path=tenant_7,public`.
fn apply_search_path(url: &mut Url, paths: &[String], schema: Option<&str>) -> Result<(), UrlError> {
    if paths.windows(2).any(|pair| schemas(&pair[0]) != schemas(&pair[1])) {
        return Err(UrlError::SeveralSearchPaths);
    }
    match (schema, paths.first()) {
        (Some(schema), Some(path)) if schemas(path).iter().all(|name| name != schema) => {
            return Err(UrlError::SchemaNotOnPath(schema.to_owned()));
        }
        (Some(schema), _) => append(url, "options[search_path]", &quote(schema)),
        (None, Some(path)) => append(url, "options[search_path]", path),
        (None, None) => {}
    }
    Ok(())
}

fn quote(schema: &str) -> String {
    format!("\"{}\"", schema.replace('"', "\"\""))
}

/// Returns the names of a search path, as the server reads them.
fn schemas(path: &str) -> Vec<String> {
    let mut is_quoted = false;
    let is_separator = |letter: char| {
        is_quoted ^= letter == '"';
        letter == ',' && !is_quoted
    };
    let unquote = |name: &str| match name.strip_prefix('"').and_then(|name| name.strip_suffix('"')) {
        Some(name) => name.replace("\"\"", "\""),
        None => name.to_ascii_lowercase(),
    };
    path.split(is_separator).map(str::trim).map(unquote).collect()
}

/// Returns the last search path among the server's arguments, such as `-c search_path=billing`. A backslash escapes a space.
fn search_path_in(arguments: &str) -> Option<String> {
    let mut is_escaped = false;
    let is_separator = |letter: char| {
        let was_escaped = is_escaped;
        is_escaped = letter == '\\' && !was_escaped;
        letter.is_ascii_whitespace() && !was_escaped
    };
    let settings = Vec::from_iter(arguments.split(is_separator).filter_map(|argument| argument.split_once('=')));
    let (_, path) = settings.into_iter().rfind(|(name, _)| key(name.trim_start_matches("-c")) == "searchpath")?;
    Some(Vec::from_iter(path.split(r"\\").map(|part| part.replace('\\', ""))).join(r"\"))
}
