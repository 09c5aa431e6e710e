//! What operators need to know of a certificate file. Nothing here decides whom to trust.

use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use x509_parser::extensions::GeneralName;

use super::TlsError;
use super::pem::{CERTIFICATE, PemFile};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    /// The DNS names and IP addresses of the file's first certificate.
    pub names: Vec<String>,
    /// The earliest end of validity among the file's certificates.
    pub expires_at: SystemTime,
}

impl CertificateInfo {
    /// Reads a PEM file with at least one certificate.
    pub fn read(path: &Path) -> Result<Self, TlsError> {
        Self::of(&PemFile::read_certificates(path)?)
    }

    fn of(file: &PemFile) -> Result<Self, TlsError> {
        let each: Option<Vec<Self>> = file.chain()?.iter().map(|der| Self::parse(der)).collect();
        let merge = |first: Self, next: Self| Self { expires_at: first.expires_at.min(next.expires_at), ..first };
        each.and_then(|each| each.into_iter().reduce(merge)).ok_or_else(|| file.invalid(CERTIFICATE))
    }

    fn parse(der: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let seconds = u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or(0);
        let extension = certificate.subject_alternative_name().ok()?;
        let names = extension.iter().flat_map(|extension| &extension.value.general_names).filter_map(host_of).collect();
        Some(Self { names, expires_at: UNIX_EPOCH + Duration::from_secs(seconds) })
    }
}

pub(super) fn expires_at(file: &PemFile) -> Result<SystemTime, TlsError> {
    Ok(CertificateInfo::of(file)?.expires_at)
}

fn host_of(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok().map(|ip| ip.to_string())
        }
        _ => None,
    }
}
