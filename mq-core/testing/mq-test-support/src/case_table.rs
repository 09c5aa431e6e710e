//! Runs a text table of cases against a pure function.
//!
//! ```text
//! # A comment.
//! given an expired file: age=60 hour=3
//! hour=4 => Remove
//! manual => Remove
//! ```
//!
//! A case has the inputs of the last `given` line, and its own inputs replace those of the same name.

use std::collections::BTreeMap;
use std::str::FromStr;

/// The inputs of one case. Reading an input removes it.
pub struct Case<'t>(BTreeMap<&'t str, &'t str>);

impl Case<'_> {
    /// Returns true if the case has the word `name`.
    pub fn flag(&mut self, name: &str) -> bool {
        self.0.remove(name).is_some()
    }

    /// Returns the value of `name=value`.
    pub fn value<T: FromStr>(&mut self, name: &str) -> Option<T> {
        self.list(name).pop()
    }

    /// Returns the values of `name=one,two`. Panics if one does not parse.
    pub fn list<T: FromStr>(&mut self, name: &str) -> Vec<T> {
        let values = self.0.remove(name).unwrap_or_default().split_terminator(',');
        values.map(|value| value.parse().unwrap_or_else(|_| panic!("invalid input {name}={value}"))).collect()
    }
}

/// Panics unless `run` reads all inputs of each case, and returns the text behind its `=>`.
pub fn assert_cases(table: &str, run: impl Fn(&mut Case<'_>) -> String) {
    let mut given = "";
    for (number, line) in (1..).zip(table.lines()) {
        if line.starts_with("given ") {
            given = line.split_once(':').expect("a colon ends the title").1;
        } else if !line.is_empty() && !line.starts_with('#') {
            let (inputs, expected) = line.split_once("=>").expect("a case has an arrow");
            let words = given.split_whitespace().chain(inputs.split_whitespace());
            let mut case = Case(BTreeMap::new());
            case.0.extend(words.map(|word| word.split_once('=').unwrap_or((word, ""))));
            assert_eq!(run(&mut case), expected.trim(), "line {number}: {line}");
            assert!(case.0.is_empty(), "line {number} has unknown inputs: {:?}", case.0);
        }
    }
}
