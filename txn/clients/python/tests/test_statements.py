"""Which files of statements the inbox accepts."""

import unittest
from typing import get_args

from checkback import SetupError
from checkback._statements import Statement, inbox_statements, parse_statements

END = "-- name: end\nnone\n"
GUARD = "-- name: guard\nSELECT 1\n"
OTHERS = "".join(f"-- name: {name}\nSELECT 1\n" for name in get_args(Statement) if name not in ("end", "guard"))


class StatementsTest(unittest.TestCase):
    def test_file_of_each_database_loads(self):
        for dialect, optional in [("postgres", {"guard"}), ("mysql", {"end"}), ("sqlite", set())]:
            with self.subTest(dialect):
                self.assertEqual(inbox_statements(dialect).keys() & {"insert", "guard", "end"}, {"insert", *optional})

    def test_sql_has_no_comments_and_none_has_no_sql(self):
        guard = "-- name: guard\n-- A reason.\nSELECT 1\n  FROM t\n\n"
        statements = parse_statements("postgres", "-- A header.\n" + guard + END + OTHERS)
        self.assertEqual(statements["guard"], "SELECT 1\n  FROM t")
        self.assertNotIn("end", statements)

    def test_invalid_file_is_rejected_with_the_name_at_fault(self):
        for case, text, name in [
            ("missing", GUARD, "end"),
            ("only comments", "-- name: guard\n-- A reason.\n  -- SELECT 1\n" + END, "guard"),
            ("misspelled", "-- name: gaurd\nSELECT 1\n" + END, "gaurd"),
            ("repeated", GUARD + END + GUARD, "guard"),
            ("SQL before the first name", "BEGIN\n" + GUARD + END, "BEGIN"),
        ]:
            with self.subTest(case), self.assertRaisesRegex(SetupError, f"`{name}`"):
                parse_statements("postgres", text + OTHERS)
