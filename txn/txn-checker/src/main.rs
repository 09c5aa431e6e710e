//! The program `txn-checker`: responds to the checkbacks of a producer group from its database.

fn main() {}
