//! The rules of SQL92 filters: a table of cases, and laws for generated expressions.

mod laws;
mod table;
