// The inbox's statements, which the libraries of all languages share.

package checkback

import (
	"embed"
	"fmt"
	"regexp"
	"strings"
	"sync"
)

// `make -C txn/clients/go generate` copies these files from the Rust SDK, because a module cannot embed a link.
//
//go:embed statements/*.sql
var statementFiles embed.FS

var (
	commentLine  = regexp.MustCompile(`(?m)^--.*`)
	repeatedPart = regexp.MustCompile(`\{.*\}`)
	parameter    = regexp.MustCompile(`\$[a-z_]+`)
)

const schemaMark = "<schema>"

// parameters has the values of a statement, or of one of its rows, by their names.
type parameters map[string]any

type statementKey struct {
	dialect Dialect
	name    string
	rows    int
}

// statement has a driver's placeholders. Its text is empty if the dialect needs no such statement.
type statement struct {
	text string
	// names has the name of each placeholder of one row.
	names []string
}

// statements has at most one entry for each size of a batch.
var statements sync.Map

// bind returns a statement of the dialect's file with its arguments. schema is quoted.
func bind(dialect Dialect, schema, name string, rows ...parameters) (string, []any) {
	key := statementKey{dialect, name, len(rows)}
	cached, ok := statements.Load(key)
	if !ok {
		cached, _ = statements.LoadOrStore(key, parseStatement(key))
	}
	found := cached.(statement)
	arguments := make([]any, 0, len(rows)*len(found.names))
	for _, row := range rows {
		for _, name := range found.names {
			arguments = append(arguments, row[name])
		}
	}
	return strings.ReplaceAll(found.text, schemaMark, schema), arguments
}

func parseStatement(key statementKey) statement {
	file, _ := statementFiles.ReadFile("statements/" + string(key.dialect) + ".sql") // The dialect was validated.
	_, text, _ := strings.Cut(string(file), "-- name: "+key.name+"\n")
	text, _, _ = strings.Cut(text, "-- name: ")
	text = strings.TrimSpace(commentLine.ReplaceAllString(text, ""))
	// The name of the schema is filled in later, because it may look like a parameter.
	text = strings.ReplaceAll(text, "$schema", schemaMark)
	var names []string
	for _, name := range parameter.FindAllString(text, -1) {
		names = append(names, name[1:])
	}
	text = repeatedPart.ReplaceAllStringFunc(text, func(part string) string {
		return strings.Repeat(", "+strings.Trim(part, "{}"), key.rows)[2:]
	})
	number := 0
	text = parameter.ReplaceAllStringFunc(text, func(string) string {
		if key.dialect != PostgreSQL {
			return "?"
		}
		number++
		return fmt.Sprint("$", number)
	})
	return statement{text, names}
}
