//! The users of the shop and their passwords.

use std::num::NonZeroU32;
use std::sync::Arc;

use argon2::Argon2;
use argon2::password_hash::{self, PasswordHasher, PasswordVerifier};
use mq_process::spawn_blocking;
use schemars::JsonSchema;
use sea_orm::sea_query::OnConflict;
use sea_orm::{DatabaseConnection, DbErr, EntityTrait, IntoActiveModel};
use serde::{Deserialize, Serialize};
use shop_platform::access::{self, AccessControl, Session};
use shop_platform::clock::Clock;
use shop_platform::rate_limit::KeyedLimiter;
use thiserror::Error;
use tokio::sync::Semaphore;

use super::tables::user::{Column, Entity, Model};

/// Logins for one user per minute. Guessing a password takes longer than anybody lives.
const LOGINS_PER_MINUTE: NonZeroU32 = NonZeroU32::new(20).expect("it is above zero");
/// Passwords that are checked at once. Each check takes 19 MiB and some milliseconds of a processor.
const MAX_CONCURRENT_CHECKS: usize = 4;
const MAX_PASSWORD_BYTES: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LoginRequest {
    pub user: String,
    pub password: String,
}

/// A user that exists from the start, written as `name:password`.
#[derive(Clone, Debug)]
pub struct PresetUser(LoginRequest);

impl std::str::FromStr for PresetUser {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (user, password) = text.split_once(':').ok_or("a preset user looks like name:password")?;
        if !access::is_valid_id(user) || !(1..=MAX_PASSWORD_BYTES).contains(&password.len()) {
            return Err(format!("user {user:?} needs a name of 1 to 64 printable characters, and a password"));
        }
        Ok(PresetUser(LoginRequest { user: user.to_owned(), password: password.to_owned() }))
    }
}

#[derive(Debug, Error)]
pub enum LoginError {
    /// The response does not reveal whether the user exists.
    #[error("the user or the password is wrong")]
    Wrong,
    #[error("more than {LOGINS_PER_MINUTE} logins of this user in a minute: wait a few seconds")]
    TooMany,
    #[error("the password could not be checked: {0}")]
    Check(String),
    #[error(transparent)]
    Database(#[from] DbErr),
}

#[derive(Clone, Debug)]
pub struct UserStore {
    db: DatabaseConnection,
    clock: Clock,
    access: Arc<AccessControl>,
    logins: Arc<KeyedLimiter<String>>,
    checks: Arc<Semaphore>,
}

impl UserStore {
    pub fn new(db: DatabaseConnection, clock: Clock, access: Arc<AccessControl>) -> UserStore {
        let logins = Arc::new(KeyedLimiter::per_minute(LOGINS_PER_MINUTE));
        UserStore { db, clock, access, logins, checks: Arc::new(Semaphore::new(MAX_CONCURRENT_CHECKS)) }
    }

    /// Creates the users that do not exist. An existing user keeps the old password.
    pub async fn preset(&self, users: Vec<PresetUser>) -> anyhow::Result<()> {
        for PresetUser(LoginRequest { user, password }) in users {
            if Entity::find_by_id(user.clone()).one(&self.db).await?.is_some() {
                continue;
            }
            let hash = spawn_blocking(move || hash(&password)).await?;
            let password_hash = hash.map_err(|e| anyhow::anyhow!("cannot hash the password of {user}: {e}"))?;
            let row = Model { id: user, password_hash, created_ms: self.clock.now_ms() };
            // Another instance of the service may create the same user now.
            let keeps = OnConflict::column(Column::Id).do_nothing_on([Column::Id]).to_owned();
            Entity::insert(row.into_active_model()).on_conflict(keeps).exec_without_returning(&self.db).await?;
        }
        Ok(())
    }

    pub async fn log_in(&self, login: LoginRequest) -> Result<Session, LoginError> {
        let LoginRequest { user, password } = login;
        if !access::is_valid_id(&user) || password.len() > MAX_PASSWORD_BYTES {
            return Err(LoginError::Wrong);
        }
        if self.logins.check(&user).is_err() {
            return Err(LoginError::TooMany);
        }
        let known = Entity::find_by_id(user.clone()).one(&self.db).await?.map(|row| row.password_hash);
        let check = |e: &dyn std::fmt::Display| LoginError::Check(e.to_string());
        let _permit = self.checks.acquire().await.map_err(|e| check(&e))?;
        let is_valid = spawn_blocking(move || is_valid(known.as_deref(), &password)).await.map_err(|e| check(&e))?;
        if is_valid.map_err(|e| check(&e))? { Ok(self.access.session(&user)) } else { Err(LoginError::Wrong) }
    }
}

fn hash(password: &str) -> Result<String, password_hash::Error> {
    Ok(Argon2::default().hash_password(password.as_bytes())?.to_string())
}

/// Takes as long for an unknown user as for a known one, so that the time does not tell who exists.
fn is_valid(known: Option<&str>, password: &str) -> Result<bool, password_hash::Error> {
    let Some(known) = known else { return hash(password).map(|_| false) };
    match Argon2::default().verify_password(password.as_bytes(), known) {
        Ok(()) => Ok(true),
        Err(password_hash::Error::PasswordInvalid) => Ok(false),
        Err(error) => Err(error),
    }
}
