//! Decides whether a PostgreSQL server sends every change of the orders, and says what to change if it does not.

use sea_orm::{IdenStatic, Iterable};
use serde::Deserialize;

use crate::changes::SourceTable;
use crate::feed::FeedError;
use crate::tables::{item, order};

pub(super) const PUBLICATION: &str = "checkback_analytics";

/// Returns [`PostgresSettings`] as JSON. Any role may run it.
pub(super) const SETTINGS_QUERY: &str = "SELECT json_build_object(
    'database', current_database(),
    'role', current_user,
    'wal_level', current_setting('wal_level'),
    'timeline', CASE WHEN NOT pg_is_in_recovery() THEN left(pg_walfile_name(pg_current_wal_lsn()), 8) END,
    'publication', (
        SELECT json_build_object(
            'version', xmin::text,
            'has_all_operations', pubinsert AND pubupdate AND pubdelete AND pubtruncate)
        FROM pg_publication WHERE pubname = 'checkback_analytics'),
    'tables', (
        SELECT coalesce(json_agg(json_build_object(
            'id', c.oid::int8,
            'name', c.relname,
            'version', concat(c.relfilenode, '.', r.oid),
            'is_ordinary', c.relkind = 'r' AND c.relpersistence = 'p',
            'hides_rows', row_security_active(c.oid),
            'published', to_json(t)) ORDER BY c.relname), '[]')
        FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
        LEFT JOIN pg_publication p ON p.pubname = 'checkback_analytics'
        LEFT JOIN pg_publication_rel r ON (r.prpubid, r.prrelid) = (p.oid, c.oid)
        LEFT JOIN pg_publication_tables t ON (t.pubname, t.schemaname, t.tablename) = (p.pubname, n.nspname, c.relname)
        WHERE c.oid IN (to_regclass('orders'), to_regclass('order_items'))))::text";

#[derive(Debug, Deserialize)]
pub(super) struct PostgresSettings {
    pub(super) database: String,
    pub(super) role: String,
    wal_level: String,
    /// A standby has none.
    timeline: Option<String>,
    publication: Option<Publication>,
    tables: Vec<TableSettings>,
}

#[derive(Debug, Deserialize)]
struct Publication {
    /// The transaction that last changed its options.
    version: String,
    has_all_operations: bool,
}

#[derive(Debug, Deserialize)]
struct TableSettings {
    id: u32,
    name: String,
    /// Names the table's file and its entry in the publication.
    version: String,
    is_ordinary: bool,
    /// Row-level security applies to the role.
    hides_rows: bool,
    published: Option<PublishedTable>,
}

/// A row of `pg_publication_tables`, which has these columns from PostgreSQL 15 on.
#[derive(Debug, Deserialize)]
struct PublishedTable {
    attnames: Option<Vec<String>>,
    rowfilter: Option<String>,
}

impl PostgresSettings {
    /// A missing publication passes, because the feed creates it.
    pub(super) fn check(&self) -> Result<(), FeedError> {
        if let Some(obstacle) = self.obstacle() {
            return Err(FeedError::Stream(obstacle));
        }
        let remedies = self.remedies();
        if remedies.is_empty() { Ok(()) } else { Err(FeedError::lossy_settings(&remedies)) }
    }

    pub(super) fn has_publication(&self) -> bool {
        self.publication.is_some()
    }

    /// Finds a table by its id. A publication can also have tables of the same name in other schemas.
    pub(super) fn table(&self, id: u32) -> Option<SourceTable> {
        self.tables.iter().find(|table| table.id == id).and_then(|table| SourceTable::from_name(&table.name))
    }

    /// A position is valid for one version. So the feed also notices a publication that was altered and restored in
    /// its absence.
    pub(super) fn version(&self) -> String {
        let publication = self.publication.iter().map(|publication| publication.version.as_str());
        let tables = self.tables.iter().map(|table| table.version.as_str());
        let parts: Vec<&str> = self.timeline.as_deref().into_iter().chain(publication).chain(tables).collect();
        parts.join("-")
    }

    /// Returns what keeps the feed from reading, but loses no change.
    fn obstacle(&self) -> Option<String> {
        if self.timeline.is_none() {
            Some("the server is a standby: name the primary in SOURCE_URL".to_owned())
        } else if self.tables.len() < SourceTable::ALL.len() {
            Some(
                "the role does not find orders and order_items: start the order service, and grant USAGE on its schema"
                    .to_owned(),
            )
        } else {
            None
        }
    }

    fn remedies(&self) -> Vec<String> {
        let mut remedies = Vec::new();
        if self.wal_level != "logical" {
            remedies.push(format!("set wal_level = logical (it is {}), and restart the server", self.wal_level));
        }
        if self.publication.as_ref().is_some_and(|publication| !publication.has_all_operations) {
            remedies.push(format!(
                "run ALTER PUBLICATION {PUBLICATION} SET (publish = 'insert, update, delete, truncate')"
            ));
        }
        remedies.extend(self.tables.iter().filter_map(|table| self.table_remedy(table)));
        remedies
    }

    fn table_remedy(&self, table: &TableSettings) -> Option<String> {
        let name = &table.name;
        if !table.is_ordinary {
            return Some(format!("make {name} a logged table without partitions"));
        }
        if table.hides_rows {
            return Some(format!(
                "row-level security hides rows of {name}, so run ALTER ROLE \"{}\" BYPASSRLS",
                self.role
            ));
        }
        if !self.has_publication() {
            return None;
        }
        let gap = table.publication_gap()?;
        Some(format!("{gap}, so run ALTER PUBLICATION {PUBLICATION} SET TABLE orders, order_items"))
    }
}

impl TableSettings {
    /// Says what the publication leaves out of this table.
    fn publication_gap(&self) -> Option<String> {
        let name = &self.name;
        let Some(published) = &self.published else { return Some(format!("the publication lacks the table {name}")) };
        if let Some(filter) = &published.rowfilter {
            return Some(format!("the publication has the row filter {filter} for {name}"));
        }
        let listed = published.attnames.as_ref()?;
        let needed: Vec<&str> = match SourceTable::from_name(name)? {
            SourceTable::Orders => order::Column::iter().map(|column| column.as_str()).collect(),
            SourceTable::Items => item::Column::iter().map(|column| column.as_str()).collect(),
        };
        let missing = needed.into_iter().find(|needed| !listed.iter().any(|column| column.as_str() == *needed))?;
        Some(format!("the publication's column list lacks {name}.{missing}"))
    }
}
