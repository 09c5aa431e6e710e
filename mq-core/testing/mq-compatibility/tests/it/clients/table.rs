//! The table "clients by language", computed from the outcomes of each client's scenarios.

use std::fmt::Write;

/// The columns of the remoting clients.
pub(super) const COLUMNS: [&str; 4] = ["send", "consume", "retry", "transaction"];

/// Draws a row for each client from lines such as `PASS send-sync (12 ms)` and `ABSENT transaction: the reason`.
/// Ignores text before these words.
///
/// # Panics
/// Panics if a client has no outcome for a column.
pub(crate) fn by_language<'a>(columns: &[&str], clients: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let mut table = format!("{:<34}", "clients by language");
    for column in columns {
        write!(table, "{column:>13}").expect("a string takes it");
    }
    for (client, outcomes) in clients {
        write!(table, "\n{client:<34}").expect("a string takes it");
        let mut reasons = String::new();
        for column in columns {
            let passed = scenarios(outcomes, "PASS ", column).count();
            let absent = scenarios(outcomes, "ABSENT ", column).next();
            let cell = match (passed, absent) {
                (0, None) => panic!("{client} shows nothing for {column:?}:\n{outcomes}"),
                (0, Some(reason)) => {
                    write!(reasons, "  {reason}").expect("a string takes it");
                    "–".to_owned()
                }
                (passed, _) => format!("{passed} passed"),
            };
            write!(table, "{cell:>13}").expect("a string takes it");
        }
        table += &reasons;
    }
    table
}

/// The text behind `word` for each scenario of the column: the scenario's name and its remark.
fn scenarios<'a>(outcomes: &'a str, word: &'a str, column: &'a str) -> impl Iterator<Item = &'a str> {
    let texts = outcomes.lines().filter_map(move |line| line.split_once(word).map(|(_, text)| text));
    texts.filter(move |scenario| column_of(scenario) == column)
}

/// The first word of a scenario's name. `consume-retry` counts as a retry, which has its own column.
fn column_of(scenario: &str) -> &str {
    if scenario.starts_with("consume-retry") {
        return "retry";
    }
    scenario.split(['-', ':', ' ']).next().unwrap_or_default()
}

#[test]
fn a_client_that_cannot_do_something_is_shown_with_its_reason() {
    let outcomes = "C: PASS send-sync (1 ms)\nC: PASS send-async (1 ms)\nC: PASS consume-tags (1 ms)\n\
                    C: PASS consume-retry (1 ms)\nC: PASS pull (1 ms)\nC: ABSENT transaction: there is no call for it";
    let table = by_language(&COLUMNS, [("C", outcomes)]);
    let row: Vec<_> =
        table.lines().nth(1).unwrap().split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect();
    assert_eq!(row, ["C", "2 passed", "1 passed", "1 passed", "–", "transaction: there is no call for it"]);
}

#[test]
#[should_panic(expected = "C shows nothing for \"retry\"")]
fn a_client_without_an_outcome_for_a_column_has_no_row() {
    by_language(&COLUMNS, [("C", "PASS send-sync (1 ms)\nPASS consume-tags (1 ms)\nPASS transaction-commit (1 ms)")]);
}
