//! The certificate that a server generates for itself. Clients may have been told to trust it, so it is kept for as long
//! as such a client would accept it.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use rcgen::ExtendedKeyUsagePurpose;
use rustls::pki_types::{ServerName, UnixTime};
use tracing::info;

use super::authority::{generation_failed, key_and_parameters};
use super::node_configs::{FileContents, NodeConfigs, verify_server};
use super::pem::PemFile;
use super::{CertificateAndKey, NodeTls, TlsError, TlsFiles, parse_node_name};

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
/// A new certificate has to be given to every client that verifies it, so this is long.
const LIFETIME: Duration = YEAR.saturating_mul(10);
/// A certificate is replaced only at a start, so it must last for a long run.
const MIN_REMAINING_LIFETIME: Duration = YEAR;

pub(super) fn load_or_generate(
    directory: &Path,
    hosts: &[String],
    node_name: &str,
    now: UnixTime,
) -> Result<NodeConfigs, TlsError> {
    let files = TlsFiles {
        certificate: directory.join(NodeTls::CERTIFICATE_FILE),
        key: directory.join(NodeTls::KEY_FILE),
        ca: None,
    };
    let load = || NodeConfigs::new(FileContents::read(&files)?, node_name);
    let mut names: Vec<_> = hosts.iter().filter_map(|host| ServerName::try_from(host.as_str()).ok()).collect();
    names.push(parse_node_name(node_name)?);
    let now = Duration::from_secs(now.as_secs());
    let end_of_run = UnixTime::since_unix_epoch(now + MIN_REMAINING_LIFETIME);
    if is_accepted(&files.certificate, &names, end_of_run).unwrap_or(false)
        && let Ok(configs) = load()
    {
        return Ok(configs);
    }
    // After a crash between the two writes the files do not match, and the next start replaces both.
    generate(&names, now)?.write(&files.certificate, &files.key)?;
    info!(path = %files.certificate.display(), "generated a self-signed TLS certificate");
    load()
}

/// Returns true if a client that trusts `certificate` accepts it at `time` under each of `names`.
fn is_accepted(certificate: &Path, names: &[ServerName<'_>], time: UnixTime) -> Result<bool, TlsError> {
    let file = PemFile::read_certificates(certificate)?;
    let (roots, chain) = (file.roots()?, file.chain()?);
    Ok(names.iter().all(|name| verify_server(roots.clone(), &chain, name, time).is_ok()))
}

/// It is no authority, because rustls rejects an authority as a server's certificate. It names no key usage, because
/// the BoringSSL of gRPC's C core takes one that names any for its own issuer only if it may sign certificates.
fn generate(names: &[ServerName<'_>], since_epoch: Duration) -> Result<CertificateAndKey, TlsError> {
    let names = names.iter().map(|name| name.to_str().into_owned()).collect();
    // The start is decades ago, which suits a client whose clock is behind.
    let (key, mut parameters) =
        key_and_parameters("Checkback", names, UNIX_EPOCH + YEAR * 5..UNIX_EPOCH + since_epoch + LIFETIME)?;
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let certificate = parameters.self_signed(&key).map_err(generation_failed)?.pem();
    Ok(CertificateAndKey { certificate, key: key.serialize_pem() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DEFAULT_NODE_NAME;

    #[test]
    fn certificate_is_replaced_before_it_expires() {
        let directory = tempfile::tempdir().unwrap();
        let certificate_in_year = |year: u32| {
            let now = UnixTime::since_unix_epoch(YEAR * (year - 1970));
            load_or_generate(directory.path(), &["localhost".into()], DEFAULT_NODE_NAME, now).unwrap().fingerprint
        };
        let first = certificate_in_year(2030);
        assert_eq!(certificate_in_year(2038), first);
        assert_ne!(certificate_in_year(2040), first);
    }
}
