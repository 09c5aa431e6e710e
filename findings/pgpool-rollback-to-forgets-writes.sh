#!/usr/bin/env bash
# Pgpool-II 4.7.3 in streaming mode, with PostgreSQL 18.6. Once a transaction has written, its reads go to the primary. But after
# a ROLLBACK TO in a message of its own they go to the standby again, until the next write. So the transaction does not see a row
# that it inserted before the savepoint.
#
# Output seen: "savepoint: primary 1, rolled back to it: standby 0, written again: primary 2".
# Needs micromamba, and Debian with apt's package lists. Pgpool-II is unpacked from Debian unstable, as long as that has 4.7.3.
set -euo pipefail
work=$(mktemp -d)
as=()
if [ "$(id -u)" = 0 ]; then
    chown nobody "$work"
    as=(setpriv --reuid 65534 --regid 65534 --clear-groups --)
fi
bin=$work/postgres/bin
pids=()
trap 'kill -INT "${pids[@]}" 2>/dev/null || true; wait; rm -rf "$work"' EXIT
cd "$work"

micromamba create --quiet --yes --prefix "$work/postgres" --channel conda-forge postgresql=18.6 >/dev/null
mirror=$(apt-get indextargets --format "\$(SITE)" 'Created-By: Packages' 'Label: Debian' | sed -n 1p)
mkdir -p apt/{lists,archives}/partial
touch apt/installed
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg check-valid-until=no] $mirror sid main" >apt/sources
apt=(apt-get -qq -o "Dir::State=$work/apt" -o "Dir::Cache=$work/apt" -o "Dir::State::status=$work/apt/installed"
    -o "Dir::Etc::sourcelist=$work/apt/sources" -o Dir::Etc::sourceparts=- -o APT::Sandbox::User=)
"${apt[@]}" update
"${apt[@]}" install --no-install-recommends --download-only 'pgpool2=4.7.3-*'
for package in apt/archives/*.deb; do dpkg-deb --extract "$package" debian; done

# Starts a server, and waits for its Unix socket, which has the given port number.
start() {
    "${as[@]}" "${@:2}" >>log 2>&1 &
    pids+=($!)
    for _ in {1..60}; do "$bin/pg_isready" -q -h "$work" -p "$1" -U root -d postgres && return; sleep 0.5; done
    cat log >&2
    return 1
}
"${as[@]}" "$bin/initdb" --no-sync --auth=trust --username=root -D primary >/dev/null
start 5433 "$bin/postgres" -D primary -k "$work" -p 5433 --listen_addresses=
"$bin/psql" -Xq -h "$work" -p 5433 -U root postgres -c 'CREATE TABLE orders (id int)'
"${as[@]}" "$bin/pg_basebackup" -h "$work" -p 5433 -U root --no-sync --checkpoint=fast -R -D standby
start 5434 "$bin/postgres" -D standby -k "$work" -p 5434 --listen_addresses=
cat >pgpool.conf <<END
backend_clustering_mode = 'streaming_replication'
load_balance_mode = on
disable_load_balance_on_write = 'transaction'
backend_hostname0 = '$work'
backend_port0 = 5433
backend_weight0 = 0
backend_flag0 = 'ALWAYS_PRIMARY'
backend_hostname1 = '$work'
backend_port1 = 5434
backend_weight1 = 1
sr_check_period = 0
listen_addresses = ''
port = 5432
unix_socket_directories = '$work'
pcp_listen_addresses = ''
pcp_socket_dir = '$work'
pid_file_name = '$work/pid'
logdir = '$work'
pool_passwd = ''
END
libraries=$work/debian/usr/lib/$(uname -m)-linux-gnu
start 5432 "$libraries"/ld-linux-*.so.? --library-path "$libraries" debian/usr/sbin/pgpool -n -f "$work/pgpool.conf"

# Sends each argument as one message. Then prints which server answers a read, and how many rows it sees.
read_after() {
    local read="SELECT CASE current_setting('port') WHEN '5433' THEN 'primary ' ELSE 'standby ' END || count(*) FROM orders"
    "$bin/psql" -XqAt -h "$work" -p 5432 -U root postgres -v ON_ERROR_STOP=1 "${@/#/--command=}" -c "$read" -c ROLLBACK
}

insert='INSERT INTO orders VALUES (1)'
seen="savepoint: $(read_after BEGIN "$insert" 'SAVEPOINT s')"
seen+=", rolled back to it: $(read_after BEGIN "$insert" 'SAVEPOINT s' 'ROLLBACK TO s')"
seen+=", written again: $(read_after BEGIN "$insert" 'SAVEPOINT s' 'ROLLBACK TO s' "$insert")"
echo "$seen"
[ "$seen" = "savepoint: primary 1, rolled back to it: standby 0, written again: primary 2" ]
