//! A certificate authority for one cluster.

use std::ops::Range;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use rustls::pki_types::UnixTime;

use super::node_configs::verify_server;
use super::pem::PemFile;
use super::{DEFAULT_NODE_NAME, TlsError, parse_node_name};

/// A new certificate is valid from this long ago, for machines whose clocks are behind.
const CLOCK_SKEW: Duration = Duration::from_secs(3600);
/// Longer lifetimes are cut to this, which keeps all dates within what a certificate can hold.
const MAX_LIFETIME: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// A certificate and its private key, both in PEM format.
#[derive(Clone)]
pub struct CertificateAndKey {
    pub certificate: String,
    pub key: String,
}

impl CertificateAndKey {
    /// Replaces both files. Only its owner can read that of the key.
    pub fn write(&self, certificate: &Path, key: &Path) -> Result<(), TlsError> {
        mq_files::replace_private(key, self.key.as_bytes())
            .map_err(|cause| TlsError::Write { path: key.into(), cause })?;
        mq_files::replace(certificate, self.certificate.as_bytes())
            .map_err(|cause| TlsError::Write { path: certificate.into(), cause })
    }
}

/// Issues certificates that servers and clients can both present.
pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    pem: CertificateAndKey,
}

impl CertificateAuthority {
    pub fn generate(lifetime: Duration) -> Result<Self, TlsError> {
        let (key, mut parameters) = key_and_parameters("Checkback CA", Vec::new(), from_now(lifetime))?;
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = parameters.self_signed(&key).map_err(generation_failed)?.pem();
        let pem = CertificateAndKey { certificate, key: key.serialize_pem() };
        Ok(Self { issuer: Issuer::new(parameters, key), pem })
    }

    /// Reads two PEM files: the CA's certificate, and its unencrypted key in PKCS #8.
    pub fn load(certificate: &Path, key: &Path) -> Result<Self, TlsError> {
        let (certificate, key) = (PemFile::read_certificates(certificate)?, PemFile::read_key(key)?);
        let (chain, key_der) = (certificate.chain()?, key.key()?);
        let issuer = KeyPair::try_from(key_der.secret_der())
            .and_then(|key_pair| Issuer::from_ca_cert_der(&chain[0], key_pair))
            .map_err(|cause| certificate.unusable_with(&key, &cause))?;
        let authority =
            Self { issuer, pem: CertificateAndKey { certificate: certificate.text.clone(), key: key.text.clone() } };
        // With the key of another CA it would issue certificates that nobody accepts.
        let probe = PemFile {
            path: certificate.path.clone(),
            text: authority.issue_node(&[], DEFAULT_NODE_NAME, CLOCK_SKEW)?.certificate,
        };
        verify_server(certificate.roots()?, &probe.chain()?, &parse_node_name(DEFAULT_NODE_NAME)?, UnixTime::now())
            .map_err(|_| {
                certificate.unusable_with(&key, &"the CA's certificate does not verify what this key signs")
            })?;
        Ok(authority)
    }

    /// Returns the CA's own certificate, which is the content of a CA file, and its key.
    #[must_use]
    pub fn pem(&self) -> &CertificateAndKey {
        &self.pem
    }

    /// Issues the certificate of a node that clients reach under `hosts`, which are DNS names or IP addresses.
    pub fn issue_node(
        &self,
        hosts: &[&str],
        node_name: &str,
        lifetime: Duration,
    ) -> Result<CertificateAndKey, TlsError> {
        parse_node_name(node_name)?;
        self.issue(&[hosts, &[node_name]].concat(), from_now(lifetime))
    }

    /// Issues a certificate with exactly these DNS names and IP addresses.
    pub fn issue(&self, names: &[&str], validity: Range<SystemTime>) -> Result<CertificateAndKey, TlsError> {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        let (key, mut parameters) = key_and_parameters("Checkback", names, validity)?;
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        parameters.use_authority_key_identifier_extension = true;
        let certificate = parameters.signed_by(&key, &self.issuer).map_err(generation_failed)?.pem();
        Ok(CertificateAndKey { certificate, key: key.serialize_pem() })
    }
}

/// Generates a key, and returns it with what all our certificates have in common.
pub(super) fn key_and_parameters(
    subject: &str,
    names: Vec<String>,
    validity: Range<SystemTime>,
) -> Result<(KeyPair, CertificateParams), TlsError> {
    // A handshake with P-256 costs a fraction of one with rcgen's default curve.
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(generation_failed)?;
    let mut parameters = CertificateParams::new(names).map_err(generation_failed)?;
    // Clients look a root up by its subject, so those in one file of roots need different ones.
    let key_suffix = key.public_key_raw().last_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    parameters.distinguished_name.push(DnType::CommonName, format!("{subject} {key_suffix:016x}"));
    let date = |time: SystemTime| date_time_ymd(1970, 1, 1) + time.duration_since(UNIX_EPOCH).unwrap_or_default();
    parameters.not_before = date(validity.start);
    parameters.not_after = date(validity.end);
    Ok((key, parameters))
}

pub(super) fn generation_failed(error: rcgen::Error) -> TlsError {
    TlsError::Generate(error.to_string())
}

fn from_now(lifetime: Duration) -> Range<SystemTime> {
    let now = SystemTime::now();
    now - CLOCK_SKEW..now + lifetime.min(MAX_LIFETIME)
}
