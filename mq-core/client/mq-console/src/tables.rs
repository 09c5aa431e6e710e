//! The shapes that many responses share: a table, a page of a table, and the outcome of a change.

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

use crate::problem::ApiError;

const DEFAULT_ROWS: u32 = 50;
/// Limit of the rows of one page. Some rows take a request each.
pub(crate) const MAX_ROWS: u32 = 200;

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "{T}Table")]
pub(crate) struct Table<T> {
    pub(crate) rows: Vec<T>,
    /// The command that shows the table in a terminal.
    pub(crate) command: String,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "{T}Page")]
pub(crate) struct Page<T> {
    pub(crate) rows: Vec<T>,
    /// The value of `from` for the next page. The last page has none.
    pub(crate) next: Option<String>,
    /// The number of rows on all pages, where it is known.
    pub(crate) total: Option<u64>,
    /// The command that shows the table in a terminal.
    pub(crate) command: String,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct ActionResponse {
    /// A sentence that says what was done.
    pub(crate) done: String,
    /// The command that does the same.
    pub(crate) command: Option<String>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub(crate) struct PageQuery {
    /// The value of `next` of the page before.
    #[serde(default, deserialize_with = "non_empty")]
    pub(crate) from: Option<String>,
    /// The number of rows: 50 unless given, and at most 200.
    limit: Option<u32>,
}

impl PageQuery {
    pub(crate) fn limit(&self) -> u32 {
        self.limit.unwrap_or(DEFAULT_ROWS).clamp(1, MAX_ROWS)
    }

    /// Reads `from` in a list whose pages begin at a number.
    pub(crate) fn number<N: Default + std::str::FromStr>(&self) -> Result<N, ApiError> {
        self.from.as_deref().map_or_else(|| Ok(N::default()), |from| from.parse().map_err(|_| unknown_page()))
    }

    /// Returns `next` for a page of a list with `total` rows, which begins at the row `first`.
    pub(crate) fn after(&self, first: u32, total: usize) -> Option<String> {
        Some(first.saturating_add(self.limit())).filter(|next| (*next as usize) < total).map(|next| next.to_string())
    }

    /// Cuts the page out of all rows.
    pub(crate) fn cut<T>(&self, all: Vec<T>, command: String) -> Result<Page<T>, ApiError> {
        let first: u32 = self.number()?;
        let total = all.len();
        let rows = all.into_iter().skip(first as usize).take(self.limit() as usize).collect();
        Ok(Page { rows, next: self.after(first, total), total: Some(total as u64), command })
    }
}

impl<T> Page<T> {
    pub(crate) fn map<U>(self, each: impl FnMut(T) -> U) -> Page<U> {
        Page {
            rows: self.rows.into_iter().map(each).collect(),
            next: self.next,
            total: self.total,
            command: self.command,
        }
    }
}

pub(crate) fn unknown_page() -> ApiError {
    ApiError::invalid("`from` is not the `next` of a page of this list: begin without it")
}

/// Reads an empty text as none, because a form sends its empty fields, too.
pub(crate) fn non_empty<'de, D: Deserializer<'de>>(text: D) -> Result<Option<String>, D::Error> {
    Ok(Option::<String>::deserialize(text)?.filter(|text| !text.is_empty()))
}
