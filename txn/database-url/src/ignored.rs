//! Decides about the options that sqlx cannot obey: the harmless ones are ignored, and all others are rejected.

use crate::error::UrlError;
use crate::query::{UrlOption, key};

/// These tune the service's own driver, pool or session. They change neither where data goes nor who is trusted.
const TUNING_OPTIONS: [&str; 6] = [
    // libpq
    "client_encoding connect_timeout fallback_application_name keepalives keepalives_count keepalives_idle keepalives_interval
     load_balance_hosts sslcompression sslnegotiation sslsni tcp_user_timeout",
    // pgx, lib/pq, asyncpg and psycopg, and the server's settings that they pass on
    "binary_parameters command_timeout datestyle default_query_exec_mode description_cache_capacity extra_float_digits
     idle_in_transaction_session_timeout lock_timeout pool_health_check_period pool_max_conn_idle_time pool_max_conn_lifetime
     pool_max_conn_lifetime_jitter pool_max_conns pool_min_conns pool_min_idle_conns prepared_statement_cache_size
     statement_cache_capacity statement_cache_size statement_timeout timezone",
    // Prisma, Rails and hosted services
    "connection_limit encoding max_connection_lifetime max_idle_connection_lifetime pgbouncer pool pool_timeout reconnect supa",
    // Go's driver for MySQL, and PyMySQL
    "allowNativePasswords autocommit charset checkConnLiveness clientFoundRows collation columnsWithAlias compress interpolateParams
     loc maxAllowedPacket multiStatements parseTime readTimeout rejectReadOnly sql_mode timeout timeTruncate use_unicode writeTimeout",
    // JDBC for PostgreSQL
    "adaptiveFetch assumeMinServerVersion autosave binaryTransfer binaryTransferDisable binaryTransferEnable cancelSignalTimeout
     cleanupSavepoints defaultRowFetchSize escapeSyntaxCallMode hostRecheckSeconds loggerFile loggerLevel loginTimeout
     logServerErrorDetail logUnclosedConnections preferQueryMode preparedStatementCacheQueries preparedStatementCacheSizeMiB
     prepareThreshold queryTimeout readOnlyMode receiveBufferSize reWriteBatchedInserts sendBufferSize socketTimeout stringtype
     tcpKeepAlive tcpNoDelay",
    // JDBC for MySQL and MariaDB
    "allowLoadLocalInfile allowMultiQueries alwaysSendSetIsolation autoReconnect autoReconnectForPools cacheCallableStmts cachePrepStmts
     cacheResultSetMetadata cacheServerConfiguration characterEncoding characterSetResults connectionAttributes connectionCollation
     connectionTimeZone createDatabaseIfNotExist databaseTerm defaultFetchSize elideSetAutoCommits failOverReadOnly
     forceConnectionTimeZoneToSession initialTimeout jdbcCompliantTruncation logger logSlowQueries maintainTimeStats maxReconnects
     netTimeoutForStreamingResults nullCatalogMeansCurrent nullDatabaseMeansCurrent permitMysqlScheme pinGlobalTxToPhysicalConnection
     prepStmtCacheSize prepStmtCacheSqlLimit preserveInstants profileSQL rewriteBatchedStatements sendFractionalSeconds serverTimezone
     sessionVariables tinyInt1isBit transformedBitIsBoolean useAffectedRows useBulkStmts useCompression useCursorFetch
     useInformationSchema useJDBCCompliantTimezoneShift useLegacyDatetimeCode useLocalSessionState useLocalTransactionState
     useOldAliasMetadataBehavior useServerPrepStmts useTimezone useUnicode yearIsDateType zeroDateTimeBehavior",
];

/// Fails unless the option may be ignored.
pub(crate) fn require_harmless(option: &UrlOption) -> Result<(), UrlError> {
    let is_tuning =
        TUNING_OPTIONS.iter().flat_map(|names| names.split_whitespace()).any(|name| key(name) == option.key);
    if is_tuning || is_fulfilled(option) {
        return Ok(());
    }
    // A `?` or `&` in a password makes its rest look like an option.
    let is_word = option.key.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '.');
    if !is_word || option.value.is_empty() || option.value.contains('@') {
        return Err(UrlError::Malformed);
    }
    let name = option.name.clone();
    Err(match alternative(&option.key) {
        Some(alternative) => UrlError::UnsupportedOption { name, alternative },
        None => UrlError::UnknownOption(name),
    })
}

/// Says whether the option's value demands nothing beyond what sqlx does.
fn is_fulfilled(option: &UrlOption) -> bool {
    match (option.key.as_str(), key(&option.value).as_str()) {
        ("channelbinding" | "gssencmode", "disable" | "allow" | "prefer")
        | ("sslcertmode", "allow")
        | ("sslaccept", "acceptinvalidcerts")
        | ("allowpublickeyretrieval", "true")
        | ("readonly", "false")
        // Only the primary is ever used.
        | ("targetsessionattrs" | "targetservertype", "any" | "readwrite" | "primary" | "master" | "preferprimary")
        // These two factories verify no more than `sslmode` does. Others may read a Java trust store.
        | ("sslfactory", "org.postgresql.ssl.libpqfactory" | "org.postgresql.ssl.nonvalidatingfactory")
        // rustls offers TLS 1.2 and 1.3, so an option that allows 1.2 demands nothing stronger.
        | ("sslminprotocolversion", "tlsv1" | "tlsv1.1" | "tlsv1.2") => true,
        ("tlsversions" | "enabledtlsprotocols" | "enabledsslprotocolsuites", list) => list.contains("tlsv1.2"),
        _ => false,
    }
}

/// Returns what to use instead of an option.
fn alternative(key: &str) -> Option<&'static str> {
    Some(match key {
        "channelbinding"
        | "gssencmode"
        | "requireauth"
        | "sslcrl"
        | "sslcrldir"
        | "sslfactory"
        | "sslhostnameverifier" => "sslmode=verify-full with sslrootcert=<PEM file of the CA>",
        "truststore" | "trustcertificatekeystoreurl" | "serverrsapublickeyfile" | "restrictedauth" => {
            "sslMode=VERIFY_IDENTITY with serverSslCert=<PEM file of the CA>"
        }
        "keystore" | "clientcertificatekeystoreurl" => {
            "a mysql:// URL with ssl-mode=verify_identity, and PEM files in ssl-ca, ssl-cert and ssl-key"
        }
        "sslpassword" => "sslkey=<PEM file of a key that is not encrypted>",
        "tlsversions" | "enabledtlsprotocols" | "enabledsslprotocolsuites" => "the server's setting tls_version",
        "sslminprotocolversion" => "the server's setting ssl_min_protocol_version",
        "tlsciphersuites" | "enabledsslciphersuites" => "the server's cipher settings",
        "service" => "a URL with the host, the database and the options of that service",
        "passfile" => "the variable PGPASSFILE",
        "targetsessionattrs" | "targetservertype" | "readonly" => "the address of the primary",
        "database" | "dbname" | "schema" | "currentschema" | "searchpath" => "the URL's path for the database's name",
        _ => return None,
    })
}
