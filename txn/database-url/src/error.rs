//! Why a database URL is rejected.

/// No error quotes the URL or an option's value, because it may have a password.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    #[error("the database URL must begin with postgres://, mysql:// or sqlite://, or be a JDBC URL for one of them")]
    UnknownScheme,
    #[error(
        "the database URL is malformed: check its hosts and options, and percent-encode special characters in the password"
    )]
    Malformed,
    #[error(
        "the database option {0} is not supported, and might change where data goes or who is trusted: remove it. To verify the \
         server, use sslmode=verify-full"
    )]
    UnknownOption(String),
    #[error("the database option {name} is not supported: remove it, and use {alternative}")]
    UnsupportedOption { name: String, alternative: &'static str },
    #[error(
        "the database option {0} has an unknown value: replace it with sslmode=verify-full, require, prefer or disable"
    )]
    UnknownTlsMode(String),
    #[error(
        "a database's CA can be checked only together with its host name, which rules out verify-ca, and a weaker mode with a CA in \
         the URL, PGSSLROOTCERT or ~/.postgresql/root.crt: use sslmode=verify-full, which MySQL calls ssl-mode=verify_identity. If \
         the certificate has another name, add hostaddr (PostgreSQL) or tls-sni-servername (MySQL)"
    )]
    WeakVerification,
    #[error("the options of the database URL select different schemas: keep one of them")]
    SeveralSearchPaths,
    #[error(
        "the schema {0:?} is not among those that the database URL selects: correct --schema (`schema` in the relay's file), or \
         remove the schema from the URL"
    )]
    SchemaNotOnPath(String),
    #[error("SQLite has no schemas: leave the schema out")]
    SchemaOnSqlite,
}
