// Binds the values of the inbox's statements, with the placeholders of each dialect.

package checkback

import (
	"fmt"
	"regexp"
	"strings"
	"sync"
)

var (
	repeatedPart = regexp.MustCompile(`\{.*\}`)
	parameter    = regexp.MustCompile(`\$[a-z_]+`)
)

const schemaMark = "<schema>"

// parameters has the values of a statement, or of one of its rows, by their names.
type parameters map[string]any

type statementKey struct {
	dialect Dialect
	id      statementID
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
func bind(dialect Dialect, schema string, id statementID, rows ...parameters) (string, []any) {
	key := statementKey{dialect, id, len(rows)}
	cached, ok := statements.Load(key)
	if !ok {
		cached, _ = statements.LoadOrStore(key, expandStatement(key))
	}
	found := cached.(statement)
	arguments := make([]any, 0, len(rows)*len(found.names))
	for _, row := range rows {
		for _, name := range found.names {
			value, ok := row[name]
			if !ok {
				panic(fmt.Sprintf("checkback: the statement %s needs the value %s", statementNames[id], name))
			}
			arguments = append(arguments, value)
		}
	}
	return strings.ReplaceAll(found.text, schemaMark, schema), arguments
}

func expandStatement(key statementKey) statement {
	text := statementTexts[key.dialect][key.id] // The dialect was validated.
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
