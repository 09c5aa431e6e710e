#!/usr/bin/env bash
# drizzle-kit 0.31.11 with PostgreSQL: `tablesFilter` hides a table from `push`, but not the sequence of its BIGSERIAL column.
# `push` tries to drop that sequence, the server rejects the statement, and the program exits with status 0.
#
# Output seen: "cannot drop sequence outbox_seq_seq because other objects depend on it", and "status 0".
# Needs npm and Debian's postgresql.
set -euo pipefail
work=$(mktemp -d)
bin=$(find /usr/lib/postgresql -maxdepth 2 -name bin | sort -V | tail -n 1)
as_user=()
[ "$(id -u)" != 0 ] || as_user=(runuser -u postgres --)
trap '"${as_user[@]}" "$bin/pg_ctl" --silent -D "$work/data" stop || true; rm -rf "$work"' EXIT
chmod 777 "$work"
cd "$work"
npm install --silent --prefix . drizzle-kit@0.31.11 drizzle-orm@0.45.4 pg@8.23.1
cat >schema.ts <<'TS'
import { integer, pgTable } from "drizzle-orm/pg-core";
export const orders = pgTable("orders", { id: integer().primaryKey() });
TS
cat >drizzle.config.ts <<TS
export default {
  dialect: "postgresql",
  schema: "./schema.ts",
  tablesFilter: ["!outbox"],
  dbCredentials: { host: "$work", user: "postgres", database: "postgres", ssl: false },
};
TS
"${as_user[@]}" "$bin/initdb" --no-sync -A trust -U postgres -D "$work/data" >/dev/null
"${as_user[@]}" "$bin/pg_ctl" --silent -D "$work/data" -l "$work/data/log" -o "-h '' -k $work" start
"$bin/psql" -h "$work" -U postgres -qc "CREATE TABLE outbox (seq BIGSERIAL PRIMARY KEY)"
status=0
npx drizzle-kit push >output 2>&1 || status=$?
grep -o -m 1 "cannot drop sequence outbox_seq_seq because other objects depend on it" output
echo "status $status"
[ "$status" = 0 ]
