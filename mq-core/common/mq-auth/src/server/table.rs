//! The users of one broker, and their JSON form `{"users": {NAME: USER}}`, which has no nulls.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};

use super::error::{UserError, check_limit};
use super::user::User;

/// Every change copies the table.
pub const MAX_USERS: usize = 5_000;
/// The table's compact JSON has to fit into one frame and one record of the commit log.
pub const MAX_TABLE_BYTES: usize = 2 << 20;

pub(super) type Users = BTreeMap<String, User>;

/// Users by name. The serialized form has their signing keys, so only nodes may get it.
///
/// A change that fails leaves the table as it was.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "UncheckedTable")]
pub struct UserTable {
    users: Users,
    #[serde(skip)]
    version: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct UncheckedTable {
    users: Users,
}

impl TryFrom<UncheckedTable> for UserTable {
    type Error = UserError;

    fn try_from(table: UncheckedTable) -> Result<Self, UserError> {
        Self::new(table.users)
    }
}

impl UserTable {
    pub(super) fn new(mut users: Users) -> Result<Self, UserError> {
        check_limit(users.len(), MAX_USERS, "users")?;
        for (name, user) in &mut users {
            user.name = name.as_str().into();
            user.validate()?;
        }
        let mut table = Self { users, version: 0 };
        if !table.is_empty() {
            let json = table.to_json();
            check_limit(json.len(), MAX_TABLE_BYTES, "bytes in the user table")?;
            table.version =
                Sha1::digest(&json).iter().take(8).fold(0_u64, |version, byte| (version << 8) | u64::from(*byte));
        }
        Ok(table)
    }

    /// Reads a table strictly. Unlike the errors of `Deserialize`, its errors never quote a key.
    pub fn from_json(json: &[u8]) -> Result<Self, UserError> {
        let table: UncheckedTable = serde_json::from_slice(json).map_err(|error| UserError::Unreadable {
            what: "a user table",
            line: error.line() as u64,
            column: error.column() as u64,
        })?;
        Self::new(table.users)
    }

    /// The compact JSON, with the signing keys.
    #[must_use]
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a user table has text keys and printable values")
    }

    /// A hash of the contents, and 0 for no users. Versions have no order. Unlike a counter, a hash also differs between
    /// two tables that were changed independently.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    #[must_use]
    pub fn get(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// The users in the order of their names.
    pub fn users(&self) -> impl Iterator<Item = &User> {
        self.users.values()
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.users.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.users.is_empty()
    }

    /// Applies changes that another node has already accepted. `None` deletes a user. Unlike a request, this may remove
    /// the last Super user. Fails if a user is invalid or the table exceeds its limits.
    pub fn replace(&mut self, changed: BTreeMap<String, Option<User>>) -> Result<(), UserError> {
        let mut users = self.users.clone();
        for (name, user) in changed {
            match user {
                Some(user) => users.insert(name, user),
                None => users.remove(&name),
            };
        }
        *self = Self::new(users)?;
        Ok(())
    }

    /// Applies `change` to a copy, and keeps the copy if it is valid.
    pub(super) fn edit<T>(&mut self, change: impl FnOnce(&mut Users) -> Result<T, UserError>) -> Result<T, UserError> {
        let has_super_user = |users: &Users| users.values().any(|user| user.is_super() && user.is_enabled());
        let mut users = self.users.clone();
        let outcome = change(&mut users)?;
        if has_super_user(&self.users) && !has_super_user(&users) {
            return Err(UserError::LastSuperUser);
        }
        *self = Self::new(users)?;
        Ok(outcome)
    }

    pub(super) fn edit_user(
        &mut self,
        name: &str,
        change: impl FnOnce(&mut User) -> Result<(), UserError>,
    ) -> Result<(), UserError> {
        self.edit(|users| change(users.get_mut(name).ok_or_else(|| UserError::unknown_user(name))?))
    }
}
