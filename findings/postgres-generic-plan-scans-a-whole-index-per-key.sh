#!/usr/bin/env bash
# PostgreSQL 15: after a vacuum has found a queue table empty, the generic plan of `seq = ANY ($1)` ignores the primary key.
# It uses an index whose last column is `seq`, and scans all of that index once for each number. The table keeps its pages
# (vacuum_truncate is off), and sequential scans are disabled.
#
# Output seen: "Index Scan using outbox_state on outbox". Needs Debian's postgresql.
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
CREATE TABLE outbox (seq bigserial PRIMARY KEY, state text, body text) WITH (vacuum_truncate = off);
CREATE INDEX outbox_state ON outbox (state, seq);
INSERT INTO outbox (state) SELECT 'ready' FROM generate_series(1, 20000);
DELETE FROM outbox;
VACUUM ANALYZE outbox;
INSERT INTO outbox (state) SELECT 'ready' FROM generate_series(1, 500);
SET enable_seqscan = off;
SET plan_cache_mode = force_generic_plan;
PREPARE batch(bigint[]) AS SELECT body FROM outbox WHERE seq = ANY ($1);
EXPLAIN (COSTS off) EXECUTE batch('{1}');
SQL
)
echo "$seen"
[ "$(head -n 1 <<<"$seen")" = "Index Scan using outbox_state on outbox" ]
