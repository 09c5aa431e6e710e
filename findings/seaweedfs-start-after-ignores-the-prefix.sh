#!/usr/bin/env bash
# SeaweedFS 4.18: ListObjectsV2 with both `prefix` and a `start-after` that lies before that prefix returns the wrong keys. It lists keys
# outside the prefix, or none at all. A `start-after` that equals the name of a folder skips the keys in that folder, although they sort
# after it. S3 returns the keys that have the prefix and sort after `start-after`: h/b/1 in the first two cases, h/b/1 h/c/1 in the third.
#
# Output seen: "prefix h/b/ after h/a/1: h/b/1 h/c/1", "prefix h/b/ after a:", "prefix h/ after h/b: h/c/1". Needs curl, and micromamba
# or WEED=/path/to/weed.
set -euo pipefail
work=$(mktemp -d)
trap 'kill -KILL $(jobs -p); wait 2>/dev/null; rm -rf "$work" /tmp/seaweedfs-*-grpc-2160?.sock' EXIT
cd "$work"
[ -n "${WEED:-}" ] || micromamba create --quiet --yes --prefix "$work/weed" --override-channels --channel conda-forge seaweedfs=4.18 >/dev/null
AWS_ACCESS_KEY_ID=test-access AWS_SECRET_ACCESS_KEY=test-secret "${WEED:-weed/bin/weed}" -logtostderr server -dir=. \
    -filer.localSocket=filer.sock -s3.localSocket=s3.sock -ip=127.0.0.1 -master.telemetry=false -s3 -s3.iam=false -s3.port.iceberg=0 \
    -master.volumeSizeLimitMB=1024 -volume.max=100 -volume.minFreeSpace=0 -s3.port=21600 -s3.port.grpc=21601 -master.port=21602 \
    -master.port.grpc=21603 -volume.port=21604 -volume.port.grpc=21605 -filer.port=21606 -filer.port.grpc=21607 >weed.log 2>&1 &
bucket=http://127.0.0.1:21600/archive
s3() {
    curl --no-progress-meter --fail --fail-early --noproxy '*' --max-time 120 --aws-sigv4 aws:amz:us-east-1:s3 \
        --user test-access:test-secret --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "$@"
}
put() { s3 --request PUT --data-binary x "$bucket/$1"; }
s3 --retry 60 --retry-delay 1 --retry-all-errors --request PUT --data-binary '' "$bucket" 2>/dev/null
for key in h/a/1 h/b/1 h/c/1; do put $key; done
list() {
    keys=$(s3 "$bucket?list-type=2&prefix=${1//\//%2F}&start-after=${2//\//%2F}" | { grep -oP '(?<=<Key>)[^<]*' || true; } | xargs)
    echo "prefix $1 after $2:${keys:+ $keys}"
}
{ list h/b/ h/a/1; list h/b/ a; list h/ h/b; } | tee output
[ "$(xargs <output)" = 'prefix h/b/ after h/a/1: h/b/1 h/c/1 prefix h/b/ after a: prefix h/ after h/b: h/c/1' ]
