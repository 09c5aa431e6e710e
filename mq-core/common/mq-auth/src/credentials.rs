//! A client's access key and secret, and the signing of its requests.

use std::fmt;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mq_protocol::ByteString;
use mq_protocol::body::Password;
use mq_protocol::command::Command;

use crate::signature::{ACCESS_KEY_FIELD, SIGNATURE_FIELD, SigningKey, signed_fields};

/// A password. `Debug` hides it, and it has no `Display`.
#[derive(Clone)]
pub struct Secret(String);

impl Secret {
    /// Generates 160 random bits, as 40 hexadecimal digits.
    ///
    /// # Panics
    /// If the operating system has no source of randomness.
    #[cfg(feature = "server")]
    #[must_use]
    pub fn generate() -> Self {
        let mut bytes = [0_u8; 20];
        getrandom::fill(&mut bytes).expect("the operating system provides random bytes");
        Self(hex::encode(bytes))
    }

    /// Returns the text. The caller keeps it out of logs and errors.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl From<Secret> for Password {
    fn from(secret: Secret) -> Self {
        Self(secret.0)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// A user's name and signing key. It does not keep the secret, and a clone allocates nothing.
#[derive(Clone, Debug)]
pub struct Credentials {
    access_key: ByteString,
    key: Arc<SigningKey>,
}

impl Credentials {
    #[must_use]
    pub fn new(access_key: impl Into<String>, secret: impl Into<Secret>) -> Self {
        let access_key: String = access_key.into();
        let secret: Secret = secret.into();
        Self { access_key: access_key.into(), key: Arc::new(SigningKey::new(secret.expose())) }
    }

    /// The user's name.
    #[must_use]
    pub fn access_key(&self) -> &str {
        &self.access_key
    }

    /// Sets the fields `AccessKey` and `Signature`, and replaces earlier ones.
    ///
    /// The signature covers the ext fields and the body, which must not change afterwards. It does not cover the code,
    /// the flags or `opaque`.
    pub fn sign(&self, command: &mut Command) {
        command.ext.remove(ACCESS_KEY_FIELD);
        command.ext.remove(SIGNATURE_FIELD);
        command.ext.push(ByteString::from_static(ACCESS_KEY_FIELD), self.access_key.clone());
        let signature = self.signature(command.ext.iter().map(|(name, value)| (&**name, &**value)), &command.body);
        command.ext.push(ByteString::from_static(SIGNATURE_FIELD), signature);
    }

    /// Returns the 28 characters of `Signature`, for a caller that writes its own frames. `fields` are names and values
    /// in any order, and include `AccessKey`.
    #[must_use]
    pub fn signature<'a>(&self, fields: impl IntoIterator<Item = (&'a str, &'a str)>, body: &[u8]) -> String {
        STANDARD.encode(self.key.sign(&signed_fields(fields), body))
    }

    /// Returns the gRPC header `authorization` for a call whose header `x-mq-date-time` is `date_time`.
    #[must_use]
    pub fn grpc_authorization(&self, date_time: &str) -> String {
        let signature = self.key.sign(&[], date_time.as_bytes()).map(|byte| format!("{byte:02X}")).concat();
        format!("MQv2-HMAC-SHA1 Credential={}, SignedHeaders=x-mq-date-time, Signature={signature}", self.access_key)
    }
}
