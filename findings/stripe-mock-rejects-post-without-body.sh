#!/usr/bin/env bash
# stripe-mock 0.208.0: a POST without parameters gets 400 unless it has the content type of a form. Stripe's API reference cancels
# a PaymentIntent with exactly such a request, and curl and reqwest add no content type when there is no body.
#
# Output seen: "without a body: 400" and "with an empty form: 200". Needs Go 1.24 and curl.
set -euo pipefail
work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf "$work"' EXIT
cd "$work"
GOBIN=$work go install github.com/stripe/stripe-mock@v0.208.0
./stripe-mock -http-unix "$work/socket" >log 2>&1 &
cancel() {
    curl --silent --output /dev/null --write-out '%{http_code}' --unix-socket socket --user sk_test_123: "$@" \
        http://localhost/v1/payment_intents/pi_123/cancel
}
for _ in $(seq 100); do [ -S socket ] && break; sleep 0.2; done
seen="without a body: $(cancel --request POST)
with an empty form: $(cancel --data '')"
echo "$seen"
[ "$seen" = $'without a body: 400\nwith an empty form: 200' ]
