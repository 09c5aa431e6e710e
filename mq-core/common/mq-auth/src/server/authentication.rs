//! Verifies who a caller is: by a remoting signature, a gRPC header or a password.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::{Arc, LazyLock};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mq_protocol::command::Command;
use mq_protocol::ids::UnixMillis;
use subtle::ConstantTimeEq;

use super::error::AuthenticationError::{self, Expired, Failed, Malformed, Unsigned};
use super::error::FailureCause;
use super::table::UserTable;
use super::user::{MAX_NAME_BYTES, User};
use crate::signature::{ACCESS_KEY_FIELD, DIGEST_BYTES, Fields, SIGNATURE_FIELD, SigningKey, signed_fields};

/// Bounds the sorting that a stranger can cause. Real requests have up to about forty fields.
const MAX_FIELDS: usize = 128;
/// Clients up to this version, which is 4.9.3, do not sign `UNIQUE_KEY_QUERY_FIELD`.
const LAST_OLD_VERSION: i32 = 399;
const UNIQUE_KEY_QUERY_FIELD: &str = "_UNIQUE_KEY_QUERY";
/// The Java client adds these fields after it has signed.
const ZONE_FIELDS: [&str; 2] = ["__ZONE_NAME", "__ZONE_MODE"];
/// How far a gRPC client's time may be ahead, in milliseconds. Most clients send their local time marked as UTC, so the
/// window spans all time zones, and five minutes for wrong clocks.
const TIME_WINDOW_MS: RangeInclusive<i64> = -(12 * 60 + 5) * 60_000..=(14 * 60 + 5) * 60_000;

/// Stands in for a missing key, so that every failure takes the same work. A match with it authenticates nobody.
static PLACEHOLDER_KEY: LazyLock<SigningKey> = LazyLock::new(|| SigningKey::new(""));

/// Who is at the other end of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Principal {
    #[default]
    Anonymous,
    User(Arc<str>),
    /// A peer with a node certificate.
    Node,
}

impl Principal {
    /// Returns the name if the peer is a user.
    #[must_use]
    pub fn user_name(&self) -> Option<&Arc<str>> {
        match self {
            Self::User(name) => Some(name),
            Self::Anonymous | Self::Node => None,
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anonymous => f.write_str("anonymous"),
            Self::User(name) => write!(f, "User:{name}"),
            Self::Node => f.write_str("node"),
        }
    }
}

/// The user that a caller claims to be, and its proof. Nothing is verified yet.
pub struct AuthenticationRequest<'a> {
    user_name: &'a str,
    proof: Proof<'a>,
}

enum Proof<'a> {
    Remoting { command: &'a Command, signature: [u8; DIGEST_BYTES] },
    Grpc { date_time: &'a str, signature: [u8; DIGEST_BYTES] },
    Password(&'a str),
}

impl<'a> AuthenticationRequest<'a> {
    /// Reads `AccessKey` and `Signature`. Fails with `Unsigned` if the request names no user, or with `Malformed`.
    pub fn remoting(command: &'a Command) -> Result<Self, AuthenticationError> {
        let user_name =
            only_value(fields_of(command), ACCESS_KEY_FIELD)?.filter(|name| !name.is_empty()).ok_or(Unsigned)?;
        if command.ext.iter().count() > MAX_FIELDS {
            return Err(Malformed("the header has too many fields"));
        }
        let text = only_value(fields_of(command), SIGNATURE_FIELD)?.ok_or(Malformed("Signature is missing"))?;
        // The decoder may ask for room for whole groups of three bytes.
        let mut decoded = [0_u8; DIGEST_BYTES + 1];
        let length = STANDARD.decode_slice(text, &mut decoded).unwrap_or(0);
        let signature =
            decoded[..length].try_into().map_err(|_| Malformed("Signature is not an HMAC-SHA1 in base64"))?;
        Self::new(user_name, Proof::Remoting { command, signature })
    }

    /// Reads the headers `authorization` and `x-mq-date-time`. Fails with `Unsigned` or `Malformed`.
    pub fn grpc(authorization: Option<&'a str>, date_time: Option<&'a str>) -> Result<Self, AuthenticationError> {
        let header = authorization.map(str::trim).filter(|header| !header.is_empty()).ok_or(Unsigned)?;
        let (_scheme, items) = header.split_once(' ').ok_or(Malformed("authorization has no Credential"))?;
        let items = || items.split(',').filter_map(|item| item.trim().split_once('='));
        let credential = only_value(items(), "Credential")?.ok_or(Malformed("authorization has no Credential"))?;
        // The Python client sends an empty name if it has no credentials.
        let user_name = credential.split('/').next().filter(|name| !name.is_empty()).ok_or(Unsigned)?;
        let text = only_value(items(), SIGNATURE_FIELD)?.ok_or(Malformed("Signature is missing"))?;
        let mut signature = [0_u8; DIGEST_BYTES];
        hex::decode_to_slice(text, &mut signature)
            .map_err(|_| Malformed("Signature is not a hexadecimal HMAC-SHA1"))?;
        let date_time = date_time.ok_or(Malformed("x-mq-date-time is missing"))?;
        Self::new(user_name, Proof::Grpc { date_time, signature })
    }

    /// A name and a password, as in HTTP Basic. Fails with `Malformed` if no user can have the name.
    pub fn password(user_name: &'a str, password: &'a str) -> Result<Self, AuthenticationError> {
        Self::new(user_name, Proof::Password(password))
    }

    fn new(user_name: &'a str, proof: Proof<'a>) -> Result<Self, AuthenticationError> {
        if user_name.len() > MAX_NAME_BYTES || user_name.contains(char::is_control) {
            return Err(Malformed("the access key is too long or has control characters"));
        }
        Ok(Self { user_name, proof })
    }

    /// The claimed name. It is short and has no control characters. It may be a secret that a user put in the wrong
    /// place, so log it only if the user exists.
    #[must_use]
    pub fn user_name(&self) -> &'a str {
        self.user_name
    }
}

impl UserTable {
    /// Returns the enabled user whose key fits the proof. It allocates nothing for a request of up to 24 fields.
    ///
    /// A remoting request that is signed with the current key does not call `now`.
    pub fn authenticate(
        &self,
        request: &AuthenticationRequest<'_>,
        now: impl Fn() -> UnixMillis,
    ) -> Result<&User, AuthenticationError> {
        match &request.proof {
            Proof::Remoting { command, signature } => {
                let is_old = command.version <= LAST_OLD_VERSION;
                let mut fields =
                    signed_fields(fields_of(command).filter(|(name, _)| !(is_old && *name == UNIQUE_KEY_QUERY_FIELD)));
                // With binary headers, the Java client 5.5.0 writes the fields of a signed send or pull twice, and
                // signs them once.
                fields.dedup();
                if fields.windows(2).any(|pair| pair[0].0 == pair[1].0) {
                    return Err(Malformed("a field has two values"));
                }
                self.verify(request.user_name, &now, |key| fits_remoting(key, &fields, &command.body, signature))
            }
            Proof::Grpc { date_time, signature } => {
                let user =
                    self.verify(request.user_name, &now, |key| equal(&key.sign(&[], date_time.as_bytes()), signature))?;
                let time: jiff::Timestamp = date_time.parse().map_err(|_| Malformed("x-mq-date-time is not a time"))?;
                let ahead_ms = time.as_millisecond().saturating_sub(now().0);
                if TIME_WINDOW_MS.contains(&ahead_ms) { Ok(user) } else { Err(Expired) }
            }
            Proof::Password(password) => {
                let offered = SigningKey::new(password);
                self.verify(request.user_name, &now, |key| *key == offered)
            }
        }
    }

    /// Every failure tries two keys, so its duration does not tell its cause.
    fn verify(
        &self,
        name: &str,
        now: &impl Fn() -> UnixMillis,
        fits: impl Fn(&SigningKey) -> bool,
    ) -> Result<&User, AuthenticationError> {
        let user = self.get(name);
        let enabled = user.filter(|user| user.is_enabled());
        let try_key =
            |key: Option<&SigningKey>| std::hint::black_box(fits(key.unwrap_or(&*PLACEHOLDER_KEY))) && key.is_some();
        let previous = enabled.and_then(|user| user.previous_key.as_ref());
        let is_current = try_key(enabled.map(|user| &user.key));
        let is_previous = !is_current && try_key(previous.map(|previous| &previous.key));
        let verified = is_current || (is_previous && previous.is_some_and(|previous| now() < previous.expires_at));
        match user {
            Some(user) if verified => Ok(user),
            Some(_) if is_previous => Err(Failed(FailureCause::ReplacedSecret)),
            Some(user) if user.is_enabled() => Err(Failed(FailureCause::WrongSignature)),
            Some(_) => Err(Failed(FailureCause::DisabledUser)),
            None => Err(Failed(FailureCause::UnknownUser)),
        }
    }
}

fn fits_remoting(key: &SigningKey, fields: &[(&str, &str)], body: &[u8], signature: &[u8]) -> bool {
    if equal(&key.sign(fields, body), signature) {
        return true;
    }
    let without_zone: Fields<'_> = fields.iter().copied().filter(|(name, _)| !ZONE_FIELDS.contains(name)).collect();
    without_zone.len() < fields.len() && equal(&key.sign(&without_zone, body), signature)
}

/// Compares in constant time.
fn equal(left: &[u8], right: &[u8]) -> bool {
    left.ct_eq(right).into()
}

fn fields_of(command: &Command) -> impl Iterator<Item = (&str, &str)> {
    command.ext.iter().map(|(name, value)| (&**name, &**value))
}

/// Returns the value of a field that may occur only once.
fn only_value<'a>(
    fields: impl Iterator<Item = (&'a str, &'a str)>,
    wanted: &str,
) -> Result<Option<&'a str>, AuthenticationError> {
    let mut values = fields.filter(|(name, _)| *name == wanted).map(|(_, value)| value);
    let first = values.next();
    if values.next().is_some() { Err(Malformed("a field occurs twice")) } else { Ok(first) }
}
