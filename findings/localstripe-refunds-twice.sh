#!/usr/bin/env bash
# localstripe 1.15.10: a full refund that is sent twice with one Idempotency-Key is made twice, so more money goes back than was
# charged. Stripe would return the first response. A test of retries against this server therefore fails for a correct client.
#
# Output seen: "charged 1000, refunded 2000 in 2 refunds". Needs python3-venv.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check localstripe==1.15.10
seen=$(venv/bin/python - <<'PYTHON'
import asyncio

from aiohttp.test_utils import TestClient, TestServer
from localstripe.server import app


async def main():
    async with TestClient(TestServer(app), headers={"Authorization": "Bearer sk_test_123"}) as client:

        async def call(method, path, **options):
            response = await client.request(method, f"/v1/{path}", raise_for_status=True, **options)
            return await response.json()

        terms = {"amount": "1000", "currency": "eur", "payment_method": "pm_card_visa", "confirm": "true"}
        intent = await call("POST", "payment_intents", data=terms)
        for _ in range(2):
            refund = {"payment_intent": intent["id"], "amount": "1000"}
            await call("POST", "refunds", data=refund, headers={"Idempotency-Key": "one"})
        charge = (await call("GET", f"payment_intents/{intent['id']}"))["latest_charge"]
        print(f"charged {charge['amount']}, refunded {charge['amount_refunded']} in {len(charge['refunds']['data'])} refunds")


asyncio.run(main())
PYTHON
)
echo "$seen"
[ "$seen" = "charged 1000, refunded 2000 in 2 refunds" ]
