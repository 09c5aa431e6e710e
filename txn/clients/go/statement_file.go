// The names of the inbox's statements, and the parser of their files, which the libraries of all languages share.

package checkback

import (
	"cmp"
	"embed"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// statementID is a number, so that a misspelled name does not compile.
type statementID int

const (
	sqlOnlySchema statementID = iota
	sqlDefaultRole
	sqlDefaultPath
	sqlSchema
	sqlDurable
	sqlStatus
	sqlBegin
	sqlInsert
	sqlRetain
	sqlHorizon
	sqlGuard
	sqlRelease
	sqlEnd
	sqlPreferIndex
	sqlSelect
)

// statementNames has the name of each statement in the files.
var statementNames = []string{
	sqlOnlySchema:  "only_schema",
	sqlDefaultRole: "default_role",
	sqlDefaultPath: "default_path",
	sqlSchema:      "schema",
	sqlDurable:     "durable",
	sqlStatus:      "status",
	sqlBegin:       "begin",
	sqlInsert:      "insert",
	sqlRetain:      "retain",
	sqlHorizon:     "horizon",
	sqlGuard:       "guard",
	sqlRelease:     "release",
	sqlEnd:         "end",
	sqlPreferIndex: "prefer_index",
	sqlSelect:      "select",
}

var (
	errUnnamedSQL         = errors.New("belongs to no statement: put `-- name: NAME` before it")
	errUnknownStatement   = errors.New("is unknown: correct its name")
	errDuplicateStatement = errors.New("appears twice: remove one")
	errMissingStatement   = errors.New("is missing or empty: write its SQL, or `none` if this database does not need it")
)

// `make -C txn/clients/go generate` copies these files from the Rust SDK, because a module cannot embed a link.
//
//go:embed statements/*.sql
var statementFiles embed.FS

// statementTexts has the SQL of each dialect by statementID. A text is empty if the dialect does not need the statement.
var statementTexts = map[Dialect][]string{
	PostgreSQL: mustLoadStatements(PostgreSQL),
	MySQL:      mustLoadStatements(MySQL),
	SQLite:     mustLoadStatements(SQLite),
}

// mustLoadStatements panics for an invalid file. The files are compiled in, so that is a bug of this package.
func mustLoadStatements(dialect Dialect) []string {
	path := "statements/" + string(dialect) + ".sql"
	file, readErr := statementFiles.ReadFile(path)
	texts, err := parseStatementFile(string(file))
	if err := cmp.Or(readErr, err); err != nil {
		panic(fmt.Sprintf("checkback: %s: %v", path, err))
	}
	return texts
}

// parseStatementFile fails unless the file names every statement once, with its SQL or with `none`.
func parseStatementFile(file string) ([]string, error) {
	texts := make([]string, len(statementNames))
	var seen []int
	for line := range strings.Lines(file) {
		trimmed := strings.TrimSpace(line)
		name, isName := strings.CutPrefix(strings.TrimRight(line, "\r\n"), "-- name: ")
		switch id := slices.Index(statementNames, name); {
		case isName && id < 0:
			return nil, fmt.Errorf("the statement %q %w", name, errUnknownStatement)
		case isName && slices.Contains(seen, id):
			return nil, fmt.Errorf("the statement %q %w", name, errDuplicateStatement)
		case isName:
			seen = append(seen, id)
		case trimmed == "" || strings.HasPrefix(trimmed, "--"):
		case len(seen) == 0:
			return nil, fmt.Errorf("the line %q %w", trimmed, errUnnamedSQL)
		default:
			texts[seen[len(seen)-1]] += line
		}
	}
	for id, name := range statementNames {
		texts[id] = strings.TrimSpace(texts[id])
		switch texts[id] {
		case "":
			return nil, fmt.Errorf("the statement %q %w", name, errMissingStatement)
		case "none":
			texts[id] = ""
		}
	}
	return texts, nil
}
