//! The checks of authentication and TLS: the modes, the expiry of certificates, and who can read the files with keys.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use mq_auth::AuthenticationMode;
use mq_broker::BrokerConfig;
use mq_net::{CertificateInfo, NodeTls, TlsMode};

use super::CheckResult;
use crate::options::credentials::SavedCredentials;
use crate::output::timestamp::utc_date;
use crate::store_directory::nodes;

const EXPIRY_WARNING: Duration = Duration::from_secs(30 * 24 * 3600);
/// The permissions of the group and of others.
const NOT_OWNER: u32 = 0o077;

pub(super) fn all(config: &BrokerConfig) -> Vec<CheckResult> {
    let settings = &config.security_settings;
    let self_signed = |name: &str| Some(config.tls_directory().join(name)).filter(|path| path.exists());
    let certificate = settings.certificate.clone().or_else(|| self_signed(NodeTls::CERTIFICATE_FILE));
    let key = settings.key.clone().or_else(|| self_signed(NodeTls::KEY_FILE));
    let user_files = nodes::stores(&config.store_root).into_iter().map(|store| store.join("config/auth/users.json"));
    let keys = key.into_iter().chain(config.tier.encryption_key_file.clone());
    let private_files: Vec<PathBuf> = user_files.chain(keys).chain(SavedCredentials::path()).collect();
    let mut findings = vec![modes(config)];
    findings.extend(certificate.iter().chain(&settings.ca).map(|path| expiry(path, SystemTime::now())));
    findings.extend(private_files.iter().filter_map(|path| file_mode(path)));
    findings
}

fn modes(config: &BrokerConfig) -> CheckResult {
    let modes =
        nodes::has_users(&config.store_root).and_then(|has_users| Ok(config.security_settings.modes(has_users)?));
    let (authentication, tls) = match modes {
        Ok(modes) => modes,
        Err(error) => {
            return CheckResult::fail(
                "security",
                error.to_string(),
                "correct the setting, or restore the file from a backup",
            );
        }
    };
    let found = format!("authentication is {authentication}, and TLS is {tls}");
    let is_loopback = config.bind_address.resolve().is_ok_and(|ip| ip.is_loopback());
    match (authentication, tls) {
        (AuthenticationMode::Enforcing, TlsMode::Enforcing) => CheckResult::ok("security", found),
        (AuthenticationMode::Disabled, _) if is_loopback => {
            CheckResult::ok("security", format!("{found}, on loopback only"))
        }
        (AuthenticationMode::Disabled, _) => CheckResult::warn(
            "security",
            found,
            "run `mq user add admin --super`; without users the broker needs --insecure, which gives everybody all rights",
        ),
        _ => CheckResult::warn(
            "security",
            found,
            "these modes are for a migration: finish it, and set both to enforcing",
        ),
    }
}

fn expiry(path: &Path, now: SystemTime) -> CheckResult {
    let fix = "renew it, for example with `mq cert node NAME`; a self-signed certificate is renewed at the next start";
    let expires_at = match CertificateInfo::read(path) {
        Ok(info) => info.expires_at,
        Err(error) => return CheckResult::fail("certificate", error.to_string(), "correct the path or the file"),
    };
    let [path, day] = [path.display().to_string(), utc_date(expires_at)];
    match expires_at.duration_since(now) {
        Ok(remaining) if remaining > EXPIRY_WARNING => {
            CheckResult::ok("certificate", format!("{path} is valid until {day}"))
        }
        Ok(_) => CheckResult::warn("certificate", format!("{path} expires on {day}"), fix),
        Err(_) => CheckResult::fail("certificate", format!("{path} has expired on {day}"), fix),
    }
}

/// Reports a file with keys that others than its owner can use.
fn file_mode(path: &Path) -> Option<CheckResult> {
    let mode = fs::metadata(path).ok()?.permissions().mode() & 0o777;
    let path = path.display();
    (mode & NOT_OWNER != 0).then(|| {
        CheckResult::warn(
            "file mode",
            format!("{path} holds keys and has the mode {mode:04o}"),
            format!("run `chmod 600 {path}`"),
        )
    })
}
