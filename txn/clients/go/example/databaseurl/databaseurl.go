// Package databaseurl opens a database by the URL that the relay takes, so that both can share one setting.
package databaseurl

import (
	"database/sql"
	"errors"
	"fmt"
	"net/url"
	"strings"

	"checkback.example/checkback"
	"github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"
)

// Open accepts postgres:// and mysql:// URLs. A MySQL URL may have the parameters socket and ssl-mode=disabled.
func Open(text string) (*sql.DB, checkback.Dialect, error) {
	address, err := url.Parse(text)
	if err != nil {
		// The parser's error would show the password.
		return nil, "", errors.New("the database's URL is not valid")
	}
	switch address.Scheme {
	case "postgres", "postgresql":
		db, err := sql.Open("pgx", text)
		return db, checkback.PostgreSQL, err
	case "mysql":
		db, err := openMySQL(address)
		return db, checkback.MySQL, err
	}
	return nil, "", errors.New("the database's URL must start with postgres:// or mysql://")
}

func openMySQL(address *url.URL) (*sql.DB, error) {
	config := mysql.NewConfig()
	config.User = address.User.Username()
	config.Passwd, _ = address.User.Password()
	config.Net = "tcp"
	config.Addr = address.Host
	config.DBName = strings.TrimPrefix(address.Path, "/")
	for name, values := range address.Query() {
		switch {
		case name == "socket":
			config.Net = "unix"
			config.Addr = values[0]
		case (name == "ssl-mode" || name == "sslmode") && strings.EqualFold(values[0], "disabled"):
		default:
			return nil, fmt.Errorf("the parameter %s of the database's URL is not supported", name)
		}
	}
	return sql.Open("mysql", config.FormatDSN())
}
