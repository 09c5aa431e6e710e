//! Parses a file of named SQL statements, and rejects it unless it has exactly the expected ones.

/// Stands in place of the SQL of a statement that a database does not need.
const NONE: &str = "none";

#[derive(Clone, Copy, Debug)]
pub(super) struct ExpectedStatement<'n> {
    pub(super) name: &'n str,
    /// If this is false, the file must say `none`.
    pub(super) is_needed: bool,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum StatementFileError<'f> {
    #[error("the line `{0}` belongs to no statement: put `-- name: NAME` before it")]
    Unnamed(&'f str),
    #[error("the statement `{0}` is unknown: correct its name, or add it to the list in statements.rs")]
    Unknown(&'f str),
    #[error("the statement `{0}` appears twice: remove one")]
    Duplicate(&'f str),
    #[error("the statement `{0}` is missing or empty: write its SQL, or `none` if this database does not need it")]
    Missing(&'f str),
    #[error("the statement `{0}` is `none`, but this database needs it: write its SQL")]
    Needed(&'f str),
    #[error("the statement `{0}` has SQL, but this database does not need it: write `none`, or change statements.rs")]
    NotNeeded(&'f str),
}

/// Returns the SQL of the `expected` statements in their order, without comments and blank lines.
pub(super) fn parse<'f>(
    file: &'f str,
    expected: &[ExpectedStatement<'f>],
) -> Result<Vec<Option<String>>, StatementFileError<'f>> {
    let mut sections: Vec<(&str, Vec<&str>)> = Vec::new();
    for line in file.lines() {
        if let Some(name) = line.strip_prefix("-- name: ") {
            if expected.iter().all(|statement| statement.name != name) {
                return Err(StatementFileError::Unknown(name));
            }
            if sections.iter().any(|(seen, _)| *seen == name) {
                return Err(StatementFileError::Duplicate(name));
            }
            sections.push((name, Vec::new()));
        } else if !line.trim().is_empty() && !line.trim_start().starts_with("--") {
            sections.last_mut().ok_or(StatementFileError::Unnamed(line))?.1.push(line);
        }
    }
    let mut texts = Vec::new();
    for &ExpectedStatement { name, is_needed } in expected {
        let section = sections.iter().find(|(found, _)| *found == name);
        let sql = section.map(|(_, lines)| lines.join("\n")).unwrap_or_default();
        let is_none = sql.trim() == NONE;
        match (is_needed, is_none) {
            _ if sql.is_empty() => return Err(StatementFileError::Missing(name)),
            (true, true) => return Err(StatementFileError::Needed(name)),
            (false, false) => return Err(StatementFileError::NotNeeded(name)),
            _ => texts.push(is_needed.then_some(sql)),
        }
    }
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use mq_test_support::case_seed;
    use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};

    use super::*;

    const EXPECTED: [ExpectedStatement<'static>; 2] =
        [ExpectedStatement { name: "insert", is_needed: true }, ExpectedStatement { name: "guard", is_needed: false }];

    #[test]
    fn file_is_rejected_when_a_statement_is_missing() {
        assert_eq!(parse("-- name: insert\nINSERT\n", &EXPECTED), Err(StatementFileError::Missing("guard")));
    }

    #[test]
    fn file_is_rejected_when_a_statement_has_only_comments() {
        let file = "-- name: insert\n-- A reason.\n  -- INSERT\n \n-- name: guard\nnone\n";
        assert_eq!(parse(file, &EXPECTED), Err(StatementFileError::Missing("insert")));
    }

    #[test]
    fn file_is_rejected_when_a_name_is_misspelled() {
        let file = "-- name: insert\nINSERT\n-- name: gaurd\nnone\n";
        assert_eq!(parse(file, &EXPECTED), Err(StatementFileError::Unknown("gaurd")));
    }

    #[test]
    fn file_is_rejected_when_a_name_is_repeated() {
        let file = "-- name: insert\nINSERT\n-- name: guard\nnone\n-- name: insert\nINSERT\n";
        assert_eq!(parse(file, &EXPECTED), Err(StatementFileError::Duplicate("insert")));
    }

    #[test]
    fn file_is_rejected_when_sql_precedes_the_first_name() {
        let file = "BEGIN\n-- name: insert\nINSERT\n-- name: guard\nnone\n";
        assert_eq!(parse(file, &EXPECTED), Err(StatementFileError::Unnamed("BEGIN")));
    }

    #[test]
    fn file_is_rejected_when_a_needed_statement_is_none() {
        let file = "-- name: insert\nnone\n-- name: guard\nnone\n";
        assert_eq!(parse(file, &EXPECTED), Err(StatementFileError::Needed("insert")));
    }

    #[test]
    fn file_is_rejected_when_an_unneeded_statement_has_sql() {
        let file = "-- name: insert\nINSERT\n-- name: guard\nDECLARE\n";
        assert_eq!(parse(file, &EXPECTED), Err(StatementFileError::NotNeeded("guard")));
    }

    /// Some names begin with others.
    const NAMES: [&str; 6] = ["begin", "begin_read", "begin_read_committed", "select", "select_marker", "none"];

    /// Returns the expected statements, their SQL, and the sections of a valid file in a random order.
    fn random_file(random: &mut StdRng) -> (Vec<ExpectedStatement<'static>>, Vec<Option<String>>, Vec<String>) {
        let (mut expected, mut texts, mut sections) = (Vec::new(), Vec::new(), Vec::new());
        for &name in &NAMES[..random.random_range(1..=NAMES.len())] {
            let is_needed = random.random_bool(0.7);
            let lines = if is_needed {
                Vec::from_iter((0..random.random_range(1..4_u8)).map(|line| format!("  {name} {line} '-- name: none'")))
            } else {
                vec![NONE.to_owned()]
            };
            let mut section = format!("-- name: {name}\n");
            for line in &lines {
                section += ["", "\n", " \n", "-- none\n", "  -- A reason.\n"][random.random_range(0..5_usize)];
                section += line;
                section += if random.random_bool(0.5) { "\n" } else { "\r\n" };
            }
            expected.push(ExpectedStatement { name, is_needed });
            texts.push(is_needed.then(|| lines.join("\n")));
            sections.push(section);
        }
        sections.shuffle(random);
        (expected, texts, sections)
    }

    #[test]
    fn sql_is_found_whatever_the_order_comments_and_line_ends() {
        for case in 0..200 {
            let (expected, texts, sections) = random_file(&mut StdRng::seed_from_u64(case_seed(case)));
            let file = sections.concat();
            assert_eq!(parse(&file, &expected), Ok(texts), "case {case}:\n{file}");
        }
    }

    #[test]
    fn file_is_rejected_when_any_character_of_a_name_line_is_lost() {
        for case in 0..200 {
            let mut random = StdRng::seed_from_u64(case_seed(case));
            let (expected, _, mut sections) = random_file(&mut random);
            let damaged = random.random_range(0..sections.len());
            let line_length = sections[damaged].find('\n').unwrap();
            sections[damaged].remove(random.random_range(0..line_length));
            let file = sections.concat();
            assert!(parse(&file, &expected).is_err(), "case {case}:\n{file}");
        }
    }
}
