//! What masters and their controller tell each other about the catalog, which holds the users, topics and groups of a
//! cluster. `docs/internals/catalog.md` has the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::cluster::CatalogCursor;

/// With this ext field set to `true`, a request about topics or groups changes the catalog instead of one broker.
pub const CLUSTER_WIDE: &str = "clusterWide";
/// The limit of a request with a [`CatalogCommand`], which enters the controller's log.
pub const MAX_CATALOG_COMMAND_BYTES: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DefinitionKind {
    User,
    Topic,
    Group,
}

/// One user, topic or group. `Debug` omits the value, because that of a user has signing keys.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    pub kind: DefinitionKind,
    pub name: String,
    /// JSON that only brokers read. `None` stands for a deletion.
    pub value: Option<String>,
}

impl Definition {
    #[must_use]
    pub fn new(kind: DefinitionKind, name: &str, value: &impl Serialize) -> Self {
        let value = serde_json::to_string(value).expect("definitions have text keys and printable values");
        Self { kind, name: name.to_owned(), value: Some(value) }
    }

    #[must_use]
    pub fn deletion(kind: DefinitionKind, name: &str) -> Self {
        Self { kind, name: name.to_owned(), value: None }
    }

    #[must_use]
    pub fn is_user(&self) -> bool {
        self.kind == DefinitionKind::User
    }
}

impl fmt::Debug for Definition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {}", self.kind, self.name)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum CatalogCommand {
    /// Imports the definitions that a broker had before it joined. Existing entries win. A new catalog takes the `id`.
    Seed { id: u64, definitions: Vec<Definition>, is_last: bool },
    /// Replaces entries, if the catalog still has this version.
    Write { version: u64, definitions: Vec<Definition> },
}

impl CatalogCommand {
    #[must_use]
    pub fn definitions(&self) -> &[Definition] {
        let (Self::Seed { definitions, .. } | Self::Write { definitions, .. }) = self;
        definitions
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CatalogEntry {
    pub definition: Definition,
    /// The catalog's version at the last change of this entry.
    pub version: u64,
    /// The catalog's version at the entry's last deletion, or 0. If a topic is deleted and created again while a broker
    /// is down, this tells that broker to drop the old messages.
    pub deleted_at: u64,
    /// True if the entry comes from a seed, and nobody has changed it since.
    pub is_adopted: bool,
}

/// GET_CATALOG (7109).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CatalogQuery {
    pub cluster: String,
    pub after: Option<CatalogCursor>,
}

/// The response to GET_CATALOG.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CatalogChanges {
    pub cursor: CatalogCursor,
    /// The entries that have changed after the query's cursor. A cursor of another catalog, or none, gets all entries.
    pub entries: Vec<CatalogEntry>,
    /// The names of all users, if tombstones after the query's cursor have been dropped.
    pub all_users: Option<BTreeSet<String>>,
    /// The brokers that have not finished importing their definitions with [`CatalogCommand::Seed`].
    pub unseeded: BTreeSet<String>,
    /// The catalog version at which each broker finished its import. A restored broker imports again.
    pub seeded: BTreeMap<String, u64>,
    /// True if the name server authenticates nobody, so that anybody can read and change the users.
    pub is_public: bool,
}

/// Says whether a name server lets a caller read and change the users of a catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatalogAccess {
    /// Everybody may, because authentication is disabled.
    Public,
    Node,
    Denied,
}
