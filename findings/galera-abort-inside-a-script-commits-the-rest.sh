#!/usr/bin/env bash
# MariaDB 10.11.19 with Galera 26.4: a transaction that ends with ROLLBACK can leave rows, if it sends several statements in one request.
#
# A write on another node aborts the local transactions that hold its row. One would expect error 1213, and that the rest of the request is
# skipped. That happens if the abort arrives during a statement, or between two requests. If it arrives between two statements of one request,
# the transaction is rolled back, but the remaining statements run outside of it, and each commits by itself.
#
# It is a race, so the script tries 2,000 transactions of each kind. Seen on 2027-01-05:
#   separate requests: no rows are left
#   one request: rows are left
set -euo pipefail
directory=$(mktemp -d)
servers=()
trap 'for server in "${servers[@]}"; do kill -KILL "$server" || true; wait "$server" 2>/dev/null || true; done; rm -rf "$directory"' EXIT
cd "$directory"

apt-get download -qq -o APT::Sandbox::User=root mariadb-server-core mariadb-client-core galera-4
for package in *.deb; do dpkg-deb --extract "$package" root; done
python3 -m venv python
python/bin/pip install --quiet --disable-pip-version-check PyMySQL==1.1.1
export PATH=$PWD/root/usr/bin:$PWD/root/usr/sbin:$PATH

# Both nodes are on this machine, so the state transfer to the second one is a copy.
cat >root/usr/bin/wsrep_sst_copy <<SHELL
#!/bin/sh -e
wait_for() { until [ -s "\$1" ]; do test -d "$PWD"; sleep 0.1; done; }
if [ "\$2" = joiner ]; then
    echo ready 127.0.0.1
    wait_for "$PWD/tables_flushed"
    cat "$PWD/tables_flushed"
else
    echo flush tables
    wait_for tables_flushed
    cp -R ib* aria_log* ./*/ "$PWD/second"
    mv tables_flushed "$PWD"
    echo continue
    echo done "\$(cat "$PWD/tables_flushed")"
fi
SHELL
chmod +x root/usr/bin/wsrep_sst_copy

options() { options=(--no-defaults --user="$(id -un)" --basedir="$PWD/root/usr" --datadir="$PWD/$1" --innodb-log-file-size=16M); }
# start NAME PORT PEER
start() {
    options "$1"
    mariadbd "${options[@]}" --socket="$PWD/$1.socket" --skip-networking --innodb-flush-log-at-trx-commit=0 --binlog-format=ROW \
        --wsrep-on=ON --wsrep-sst-method=copy --wsrep-provider="$PWD/root/usr/lib/galera/libgalera_smm.so" --wsrep-cluster-address="gcomm://$3" \
        --wsrep-node-address="127.0.0.1:$2" --wsrep-provider-options="gmcast.listen_addr=tcp://127.0.0.1:$2;gcache.size=8M" >"$1.log" 2>&1 &
    servers+=($!)
    for _ in $(seq 150); do grep -q 'mariadbd: ready' "$1.log" && grep -q 'Synchronized with' "$1.log" && return; sleep 0.2; done
    grep -E "ERROR|Warning" "$1.log" >&2
    return 1
}
mkdir second
options first
mariadb-install-db "${options[@]}" --auth-root-authentication-method=normal >install.log
start first 34567 ''
start second 34577 127.0.0.1:34567

cat >race.py <<'PYTHON'
import contextlib
import multiprocessing
import pymysql


def connect(node):
    flag = pymysql.constants.CLIENT.MULTI_STATEMENTS
    return pymysql.connect(unix_socket=f"{node}.socket", user="root", autocommit=True, client_flag=flag).cursor()


def run(cursor, request):
    cursor.execute(request)
    while cursor.nextset():
        pass


def write_on_second_node():
    cursor = connect("second")
    while True:
        with contextlib.suppress(pymysql.Error):
            run(cursor, "UPDATE shop.stock SET units = units + 1")


cursor = connect("first")
run(cursor, "CREATE DATABASE shop; USE shop; CREATE TABLE stock (id INT PRIMARY KEY, units INT); INSERT INTO stock VALUES (1, 0)")
run(cursor, "CREATE TABLE orders (id INT AUTO_INCREMENT PRIMARY KEY)")
multiprocessing.get_context("fork").Process(target=write_on_second_node, daemon=True).start()
statements = ["UPDATE stock SET units = units - 1"] + ["INSERT INTO orders () VALUES ()"] * 5
for name, requests in [("separate requests", statements), ("one request", ["; ".join(statements)])]:
    for _ in range(2000):
        with contextlib.suppress(pymysql.OperationalError):
            for request in ["BEGIN", *requests]:
                run(cursor, request)
        with contextlib.suppress(pymysql.OperationalError):
            run(cursor, "ROLLBACK")
    print(f"{name}: {'rows' if cursor.execute('SELECT id FROM orders') else 'no rows'} are left")
PYTHON
seen=$(python/bin/python race.py)
mariadbd --version
echo "$seen"
[ "$seen" = $'separate requests: no rows are left\none request: rows are left' ] || { echo "the behaviour has changed" >&2; exit 1; }
