#!/usr/bin/env bash
# MySQL 9.6.0 with its default isolation, REPEATABLE READ. A transaction inserts two rows into a table whose only key is an
# AUTO_INCREMENT, and undoes the second by a rollback to a savepoint. One would expect it to hold only its first row then. But the
# lock of the undone row has become a lock on the gap at the table's end, so no other session can insert until the transaction
# ends. Without the rollback the same insert passes. In an outbox table, one nested transaction thus stops all publishers.
#
# Output seen: "open insert: passes; undone insert: 1205; undone insert under READ COMMITTED: passes". Needs micromamba.
set -euo pipefail
work=$(mktemp -d)
micromamba create --quiet --yes --prefix "$work/mysql" --channel conda-forge mysql-server=9.6.0 mysql-client=9.6.0 >/dev/null
mysqld=("$work/mysql/bin/mysqld" --no-defaults --user=root --datadir="$work/data" --log-error="$work/log")
"${mysqld[@]}" --initialize-insecure
"${mysqld[@]}" --socket="$work/socket" --skip-networking --mysqlx=OFF --innodb-lock-wait-timeout=1 &
server=$!
trap 'kill -KILL $server; wait $server 2>/dev/null || true; rm -rf "$work"' EXIT
client=("$work/mysql/bin/mysql" --no-defaults --user=root --socket="$work/socket" --skip-column-names --unbuffered)
for _ in {1..120}; do "${client[@]}" --execute 'DO 1' 2>/dev/null && break || sleep 0.5; done
"${client[@]}" --execute 'CREATE DATABASE shop; CREATE TABLE shop.outbox (seq BIGINT AUTO_INCREMENT PRIMARY KEY)'

insert='INSERT INTO shop.outbox VALUES ()'
coproc first { "${client[@]}"; }
# Runs statements in the first session, and then says what happens to the insert of a second one.
insert_beside() {
    echo "ROLLBACK; $1; SELECT 1;" >&"${first[1]}"
    read -r <&"${first[0]}"
    result=$("${client[@]}" --execute "$insert" 2>&1 | cut -d ' ' -f 2) || true
    result=${result:-passes}
}

undone="BEGIN; $insert; SAVEPOINT nested; $insert; ROLLBACK TO nested"
insert_beside "BEGIN; $insert"
seen="open insert: $result"
insert_beside "$undone"
seen+="; undone insert: $result"
insert_beside "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; $undone"
seen+="; undone insert under READ COMMITTED: $result"
echo "$seen"
[ "$seen" = "open insert: passes; undone insert: 1205; undone insert under READ COMMITTED: passes" ]
