//! Checks of the repository: the dependencies between crates and folders, released files, and what the docs say about links and
//! request codes.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "test code prints its reports")]
#![allow(clippy::disallowed_types, reason = "tests play peers on raw sockets")]

mod dependencies;
mod doc_links;
mod doc_programs;
mod folders;
mod nested_cargo;
mod released_files;
mod request_codes;
mod targets;
