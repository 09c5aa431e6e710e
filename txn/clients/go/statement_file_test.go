// Which files of statements the inbox accepts.

package checkback

import (
	"errors"
	"strings"
	"testing"
)

func TestEachDialectBindsItsStatementsAndSkipsThoseThatAreNone(t *testing.T) {
	for dialect, hasGuard := range map[Dialect]bool{PostgreSQL: true, MySQL: false, SQLite: false} {
		t.Run(string(dialect), func(t *testing.T) {
			row := parametersOf([]inboxRow{{}})[0]
			row["timeout_ms"] = 1
			texts := make([]string, len(statementNames))
			for id := range texts {
				texts[id], _ = bind(dialect, "shop", statementID(id), row)
			}
			if texts[sqlInsert] == "" || (texts[sqlGuard] != "") != hasGuard {
				t.Errorf("got the statements %q", texts)
			}
		})
	}
}

func TestInvalidFileOfStatementsIsRejected(t *testing.T) {
	var others string
	for id, name := range statementNames {
		if statementID(id) != sqlGuard {
			others += "-- name: " + name + "\nSELECT 1\n"
		}
	}
	for _, row := range []struct {
		name, guard string
		want        error
	}{
		{"missing", "", errMissingStatement},
		{"only comments", "-- name: guard\n-- A reason.\n  -- SELECT 1\n", errMissingStatement},
		{"misspelled", "-- name: gaurd\nSELECT 1\n", errUnknownStatement},
		{"repeated", strings.Repeat("-- name: guard\nSELECT 1\n", 2), errDuplicateStatement},
		{"SQL before the first name", "SELECT 1\n-- name: guard\nSELECT 1\n", errUnnamedSQL},
	} {
		t.Run(row.name, func(t *testing.T) {
			if _, err := parseStatementFile(row.guard + others); !errors.Is(err, row.want) {
				t.Errorf("got %v, want %v", err, row.want)
			}
		})
	}
}

func TestStatementIsNotBoundWithoutOneOfItsValues(t *testing.T) {
	defer func() {
		if recover() == nil {
			t.Error("born_ms was bound as NULL")
		}
	}()
	bind(SQLite, "", sqlRetain, parameters{"row_key": []byte{}})
}
