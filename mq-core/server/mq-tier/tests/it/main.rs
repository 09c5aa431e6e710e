//! Tests of the archive with real stores in memory, and a bucket that can fail.

mod conflicts;
mod damage;
mod encryption;
mod expiry;
mod faults;
mod reads;
mod support;
mod uploads;
