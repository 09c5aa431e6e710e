#!/usr/bin/env bash
# MySQL 9.6.0 with its default binary log. While one session runs a prepared INSERT with a binary key, other sessions cannot read
# `information_schema.processlist`, even if they ask only for ids. The server writes the parameter into the statement's text, and
# then fails to convert that text. SHOW PROCESSLIST works.
#
# Output seen: "the table: error 3854, SHOW: ok". Needs micromamba.
set -euo pipefail
work=$(mktemp -d)
trap 'kill -KILL $(jobs -p) 2>/dev/null; wait 2>/dev/null; rm -rf "$work"' EXIT
micromamba create --quiet --yes --prefix "$work/mysql" --channel conda-forge mysql-server=9.6.0 mysql-client=9.6.0 >/dev/null
sql() { "$work/mysql/bin/mysql" --no-defaults --user=root --socket="$work/socket" --default-character-set=utf8mb4 --execute "$1"; }
mysqld=("$work/mysql/bin/mysqld" --no-defaults --user=root --datadir="$work/data" --log-error="$work/log")
"${mysqld[@]}" --initialize-insecure
"${mysqld[@]}" --socket="$work/socket" --skip-networking --mysqlx=OFF &
for _ in {1..120}; do sql 'DO 1' 2>/dev/null && break; sleep 1; done

sql "CREATE DATABASE shop; CREATE TABLE shop.inbox (id VARBINARY(16), pause INT); SET @id = x'c1d2a200';
    PREPARE add_row FROM 'INSERT INTO shop.inbox VALUES (?, SLEEP(60))'; EXECUTE add_row USING @id" 2>/dev/null &
show=failed
for _ in {1..50}; do [ "$(sql 'SHOW PROCESSLIST' | grep --text --count 'User sleep')" = 1 ] && show=ok && break; sleep 1; done
table=$(sql 'SELECT id FROM information_schema.processlist' 2>&1 | grep --only-matching 'ERROR [0-9]*' || true)
seen="the table: ${table,,}, SHOW: $show"
echo "$seen"
[ "$seen" = "the table: error 3854, SHOW: ok" ]
