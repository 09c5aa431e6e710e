// Binds the values of the inbox's statements, with the placeholders of each dialect.

package checkback

import (
	"fmt"
	"regexp"
	"strings"
	"sync"
)

var parameter = regexp.MustCompile(`\$[a-z_]+`)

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
	text         string
	placeholders []placeholder
}

// placeholder names a value of a row. Outside the repeated part, that is the first row.
type placeholder struct {
	row  int
	name string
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
	arguments := make([]any, len(found.placeholders))
	for index, p := range found.placeholders {
		if arguments[index], ok = rows[p.row][p.name]; !ok {
			panic(fmt.Sprintf("checkback: the statement %s needs the value %s", statementNames[id], p.name))
		}
	}
	return strings.ReplaceAll(found.text, schemaMark, schema), arguments
}

func expandStatement(key statementKey) (expanded statement) {
	withPlaceholders := func(text string, row int) string {
		return parameter.ReplaceAllStringFunc(text, func(name string) string {
			expanded.placeholders = append(expanded.placeholders, placeholder{row, name[1:]})
			if key.dialect != PostgreSQL {
				return "?"
			}
			return fmt.Sprint("$", len(expanded.placeholders))
		})
	}
	// The dialect was validated. The name of the schema is filled in later, because it may look like a parameter.
	before, rest, isRepeated := strings.Cut(strings.ReplaceAll(statementTexts[key.dialect][key.id], "$schema", schemaMark), "{")
	part, after, _ := strings.Cut(rest, "}")
	before = withPlaceholders(before, 0)
	var parts []string
	for row := 0; isRepeated && row < key.rows; row++ {
		parts = append(parts, withPlaceholders(part, row))
	}
	expanded.text = before + strings.Join(parts, ", ") + withPlaceholders(after, 0)
	return expanded
}
