#!/usr/bin/env bash
# PostgreSQL 15: a statement that is prepared while a rule replaces it with NOTHING keeps doing nothing after that rule is dropped,
# and reports no error. Other changes of a table make the session plan its prepared statements again.
#
# Output seen: "prepared: 1 row remains; not prepared: 0 rows remain". Needs Debian's postgresql.
set -euo pipefail
work=$(mktemp -d)
bin=$(find /usr/lib/postgresql -maxdepth 2 -name bin | sort -V | tail -n 1)
as_user=()
[ "$(id -u)" != 0 ] || as_user=(runuser -u postgres --)
trap '"${as_user[@]}" "$bin/pg_ctl" --silent -D "$work/data" stop || true; rm -rf "$work"' EXIT
chmod 777 "$work"
cd "$work"
"${as_user[@]}" "$bin/initdb" --no-sync -A trust -U postgres -D "$work/data" >/dev/null
"${as_user[@]}" "$bin/pg_ctl" --silent -D "$work/data" -l "$work/data/log" -o "-h '' -k $work -c autovacuum=off" start
"$bin/postgres" --version
seen=$("$bin/psql" -h "$work" -U postgres -qAt -v ON_ERROR_STOP=1 <<'SQL'
CREATE TABLE outbox AS SELECT 1 AS seq;
CREATE RULE keep AS ON DELETE TO outbox DO INSTEAD NOTHING;
PREPARE remove AS DELETE FROM outbox;
EXECUTE remove;
DROP RULE keep ON outbox;
EXECUTE remove;
SELECT count(*) AS prepared FROM outbox \gset
DELETE FROM outbox;
SELECT format('prepared: %s row remains; not prepared: %s rows remain', :prepared, count(*)) FROM outbox;
SQL
)
echo "$seen"
[ "$seen" = "prepared: 1 row remains; not prepared: 0 rows remain" ]
