#!/usr/bin/env python3
"""Records Stripe's payments and refunds in Rowen.

A payment counts if its PaymentIntent has the metadata `rowen_buyer`. An event only names the PaymentIntent, whose
current state is then read from Stripe, so events can be repeated or arrive in any order.

STRIPE_API_KEY          A restricted key that can read PaymentIntents and refunds.
STRIPE_WEBHOOK_SECRET   The signing secret of the webhook endpoint.
ROWEN_TOKEN             A token with the role `payments`. ROWEN_ADDR and ROWEN_TLS are as for `rowen`.
"""

import argparse
import json
import logging
import os
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import rowen
import stripe

MICROS_PER_CENT = 10_000
MAX_EVENT_BYTES = 1 << 20
# An event whose signature is older is rejected. Stripe signs each retry again.
TOLERANCE_S = 300
REFUND_EVENTS = ("charge.refunded", "refund.created", "refund.updated", "refund.failed")
FAILED = ("failed", "canceled")


class CannotRecord(Exception):
    """A payment that needs an operator."""


class Books:
    """Copies payments from Stripe to Rowen. Stripe's IDs are the references, so copying one again has no effect."""

    def __init__(self, api_key: str, api_url: str) -> None:
        self.stripe = stripe.StripeClient(api_key, base_addresses={"api": api_url}, max_network_retries=2).v1
        self.rowen = rowen.Client(retry_for=15).api

    def handle(self, event: dict[str, Any]) -> None:
        if "data" not in event:
            raise CannotRecord("it is a thin event; configure the endpoint for snapshot events")
        subject = event["data"]["object"]
        if event["type"] == "payment_intent.succeeded":
            self.copy(self.stripe.payment_intents.retrieve(subject["id"]).to_dict())
        elif event["type"] in REFUND_EVENTS and subject["payment_intent"]:
            self.copy(self.stripe.payment_intents.retrieve(subject["payment_intent"]).to_dict())

    def copy(self, payment: dict[str, Any]) -> None:
        buyer = payment["metadata"].get("rowen_buyer")
        if not buyer or payment["status"] != "succeeded":
            return
        if payment["currency"] != "usd":
            raise CannotRecord(f"{payment['id']} is in {payment['currency']}, but Rowen bills in US dollars")
        # A partial capture receives less than `amount`.
        self.record(buyer, payment["id"], payment.get("amount_received", payment["amount"]), reason="Card payment")
        refunds = list(self.stripe.refunds.list({"payment_intent": payment["id"]}).auto_paging_iter())
        # A refund counts from its creation, and can fail even after it has succeeded.
        # Reversals come first, because the amount may have been refunded again.
        for refund in refunds:
            if refund.status in FAILED:
                self.reverse(buyer, refund.id, refund.amount)
        for refund in refunds:
            if refund.status not in FAILED:
                self.record(buyer, refund.id, -refund.amount, reason="Refund", refunds=payment["id"])

    def reverse(self, buyer: str, refund: str, cents: int) -> None:
        try:
            self.record(buyer, f"{refund}-failed", cents, reason="Failed refund", refunds=refund)
        except rowen.RowenError as error:
            # It failed before it was recorded.
            if error.code != "no_such_payment":
                raise

    def record(self, buyer: str, reference: str, cents: int, **fields: str) -> None:
        body = {"amount_micros": cents * MICROS_PER_CENT, "reference": reference, **fields}
        if not self.rowen.record_payment(buyer, body)["is_repeated"]:
            logging.info("recorded %s: %+d cents for %s", reference, cents, buyer)

    def replay(self, days: float) -> bool:
        """Copies the payments that were created or refunded in the last `days`. Returns whether all succeeded."""
        since, is_complete = time.time() - days * 86_400, True
        ids: dict[str, None] = {}
        # Both lists start with the newest.
        for kind, field in ((self.stripe.payment_intents, "id"), (self.stripe.refunds, "payment_intent")):
            for one in kind.list({"limit": 100}).auto_paging_iter():
                if one.created < since:
                    break
                ids[getattr(one, field)] = None
        for payment in filter(None, ids):
            try:
                self.copy(self.stripe.payment_intents.retrieve(payment).to_dict())
            except (CannotRecord, rowen.RowenError) as error:
                logging.error("cannot record %s: %s", payment, error)
                is_complete = False
        return is_complete


def serve(books: Books, secret: str, address: str) -> None:
    class Handler(BaseHTTPRequestHandler):
        timeout = 30

        def do_POST(self) -> None:
            self.send_response(self.receive())
            self.send_header("Content-Length", "0")
            self.end_headers()

        def receive(self) -> int:
            """Returns 200 only after Rowen has the payment. Stripe retries any other status for three days."""
            length = self.headers.get("Content-Length", "")
            if not length.isdecimal() or int(length) > MAX_EVENT_BYTES:
                return 413
            try:
                body = self.rfile.read(int(length)).decode()
                stripe.WebhookSignature.verify_header(body, self.headers.get("Stripe-Signature", ""), secret, TOLERANCE_S)
            except (UnicodeDecodeError, stripe.SignatureVerificationError):
                return 400
            event = json.loads(body)
            try:
                books.handle(event)
            except (CannotRecord, rowen.RowenError, stripe.StripeError) as error:
                logging.error("cannot record event %s: %s", event["id"], error)
                return 503
            return 200

    host, _, port = address.rpartition(":")
    ThreadingHTTPServer((host, int(port)), Handler).serve_forever()


def setting(name: str) -> str:
    return os.environ.get(name) or sys.exit(f"error: {name} is not set; see --help")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--api-url", default="https://api.stripe.com", help="Stripe's API [default: %(default)s]")
    mode = parser.add_mutually_exclusive_group(required=True)
    mode.add_argument("--listen", metavar="HOST:PORT", help="receive webhooks, behind a proxy that provides HTTPS")
    mode.add_argument("--replay", metavar="DAYS", type=float, help="record the payments of the last DAYS, and exit")
    options = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    logging.getLogger("stripe").setLevel(logging.WARNING)
    stripe.enable_telemetry = False
    books = Books(setting("STRIPE_API_KEY"), options.api_url)
    if options.listen:
        serve(books, setting("STRIPE_WEBHOOK_SECRET"), options.listen)
    return 0 if books.replay(options.replay) else 1


if __name__ == "__main__":
    sys.exit(main())
