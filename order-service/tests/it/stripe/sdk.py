"""Uses the simulated gateway through Stripe's SDK. Arguments: its URL, API key, webhook secret, and the port of its webhooks."""

import sys
import unittest
from http.server import BaseHTTPRequestHandler, HTTPServer

import stripe

url, api_key, webhook_secret, port = sys.argv[1:]
client = stripe.StripeClient(api_key, base_addresses={"api": url})
api = client.v1
check = unittest.TestCase()


def create(key=None, **terms):
    terms = {"amount": 8800, "currency": "cny", "metadata": {"order_id": "order-1"}, **terms}
    return api.payment_intents.create(terms, {"idempotency_key": key} if key else {})


paid = create("first", payment_method="pm_card_visa")
check.assertIsInstance(paid, stripe.PaymentIntent)
check.assertEqual(create("first", payment_method="pm_card_visa").id, paid.id)
check.assertRaises(stripe.IdempotencyError, create, "first", payment_method="pm_card_visa", amount=8801)
check.assertEqual(api.payment_intents.confirm(paid.id).status, "succeeded")
check.assertRaises(stripe.InvalidRequestError, api.payment_intents.cancel, paid.id)

with check.assertRaises(stripe.CardError) as declined:
    api.payment_intents.confirm(create(payment_method="pm_card_visa_chargeDeclined").id)
check.assertEqual(declined.exception.code, "card_declined")
check.assertEqual(declined.exception.error.payment_intent.status, "requires_payment_method")

waiting = create(payment_method_data={"type": "alipay"})
action = api.payment_intents.confirm(waiting.id, {"return_url": "https://shop.example/"}).next_action
check.assertTrue(action.alipay_handle_redirect.url.startswith(url))
check.assertEqual(api.payment_intents.cancel(waiting.id).status, "canceled")

check.assertIsInstance(api.refunds.create({"payment_intent": paid.id, "amount": 1000}), stripe.Refund)
check.assertEqual(api.refunds.create({"payment_intent": paid.id}).amount, 7800)
check.assertRaises(stripe.InvalidRequestError, api.refunds.create, {"payment_intent": paid.id})
charge = api.payment_intents.retrieve(paid.id, {"expand": ["latest_charge.refunds"]}).latest_charge
check.assertEqual([refund.amount for refund in charge.refunds.data], [7800, 1000])

stranger = stripe.StripeClient("sk_test_guessed", base_addresses={"api": url})
check.assertRaises(stripe.AuthenticationError, stranger.v1.payment_intents.retrieve, paid.id)

listed = {event.id: event.type for event in api.events.list({"limit": 2}).auto_paging_iter()}
kinds = ["payment_intent.succeeded", "payment_intent.payment_failed", "payment_intent.canceled", *["refund.created"] * 2]
check.assertEqual(list(listed.values()), kinds[::-1])
received = {}


class WebhookHandler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        event = client.construct_event(body, self.headers["Stripe-Signature"], webhook_secret)
        received[event.id] = event.type
        self.send_response(200)
        self.end_headers()


class WebhookServer(HTTPServer):
    def handle_error(self, request, client_address):
        raise


with WebhookServer(("127.0.0.1", int(port)), WebhookHandler) as server:
    while received != listed:
        server.handle_request()
