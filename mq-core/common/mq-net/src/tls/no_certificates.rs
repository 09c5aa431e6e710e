//! Without the feature `certificates`, both ways in which a server gets its certificate fail.

use std::path::Path;
use std::time::SystemTime;

use rustls::pki_types::UnixTime;

use super::TlsError;
use super::node_configs::NodeConfigs;
use super::pem::PemFile;

pub(super) fn expires_at(_: &PemFile) -> Result<SystemTime, TlsError> {
    Err(TlsError::MissingFeature)
}

pub(super) fn load_or_generate(_: &Path, _: &[String], _: &str, _: UnixTime) -> Result<NodeConfigs, TlsError> {
    Err(TlsError::MissingFeature)
}
