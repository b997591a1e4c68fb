#!/usr/bin/env python3
"""Records Stripe's payments, refunds and disputes in Rowen, without tax.

A payment counts if its PaymentIntent has the metadata `rowen_buyer`. An event only names the PaymentIntent, whose
current state is then read from Stripe, so events can be repeated or arrive in any order.

STRIPE_API_KEY          A restricted key that can read PaymentIntents, refunds, disputes and Checkout Sessions.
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
DISPUTE_EVENTS = tuple(f"charge.dispute.{it}" for it in ("created", "updated", "closed", "funds_withdrawn", "funds_reinstated"))
# In these states, the bank has taken the money. An inquiry has other states, and takes nothing.
WITHDRAWN = ("needs_response", "under_review", "lost", "appeal_needs_response", "appeal_under_review")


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
        elif event["type"] in REFUND_EVENTS + DISPUTE_EVENTS and subject["payment_intent"]:
            self.copy(self.stripe.payment_intents.retrieve(subject["payment_intent"]).to_dict())

    def copy(self, payment: dict[str, Any]) -> None:
        buyer = payment["metadata"].get("rowen_buyer")
        if not buyer or payment["status"] != "succeeded":
            return
        if payment["currency"] != "usd":
            raise CannotRecord(f"{payment['id']} is in {payment['currency']}, but Rowen bills in US dollars")
        # A partial capture receives less than `amount`.
        gross = payment.get("amount_received", payment["amount"])
        net = self.record_payment(buyer, payment["id"], gross, self.tax(payment))
        of_payment: Any = {"payment_intent": payment["id"]}
        refunds = list(self.stripe.refunds.list(of_payment).auto_paging_iter())
        disputes = list(self.stripe.disputes.list(of_payment).auto_paging_iter())
        # A refund counts from its creation, and can fail even after it has succeeded.
        losses = [(it.id, it.amount, it.status not in FAILED, "Refund", "Failed refund") for it in refunds]
        # A bank can dispute more than is left of the payment. Each part must keep its amount when a state changes later.
        disputed = 0
        for dispute in sorted(disputes, key=lambda it: (it.created, it.id)):
            earlier = [it for it in reversed(refunds) if it.created <= dispute.created]
            cents = max(0, min(dispute.amount, gross - disputed - sum(it.amount for it in earlier)))
            parts = [(dispute.id, cents)]
            # A refund that fails returns credit, which the dispute then takes.
            for refund in earlier:
                parts.append((f"{dispute.id}-{refund.id}", min(refund.amount, min(dispute.amount, gross - disputed) - cents)))
                cents += parts[-1][1]
                if refund.status not in FAILED:
                    parts.pop()
            disputed += cents
            # A prevented dispute was either blocked, or resolved by repaying the cardholder.
            is_repaid = dispute.status == "prevented" and sum(it.amount for it in dispute.balance_transactions) < 0
            losses += [(*part, dispute.status in WITHDRAWN or is_repaid, "Disputed payment", "Dispute withdrawn or won") for part in parts]
        # Reversals come first, because the amount may have been refunded again.
        for reference, cents, stands, reason, reversal in sorted(losses, key=lambda loss: loss[2]):
            micros = cents * net // gross
            if micros > 0 and stands:
                self.record(buyer, reference, -micros, reason=reason, refunds=payment["id"])
            elif micros > 0:
                self.reverse(buyer, reference, micros, reversal)

    def tax(self, payment: dict[str, Any]) -> int:
        """The cents of tax that Checkout has added to a payment, or that its creator has declared."""
        for session in self.stripe.checkout.sessions.list({"payment_intent": payment["id"]}).data:
            if session.total_details and session.total_details.amount_tax:
                return int(session.total_details.amount_tax)
        return int(((payment.get("amount_details") or {}).get("tax") or {}).get("total_tax_amount") or 0)

    def record_payment(self, buyer: str, reference: str, gross: int, tax: int) -> int:
        """Returns the credited amount, in millionths of a dollar."""
        try:
            self.record(buyer, reference, (gross - tax) * MICROS_PER_CENT, reason="Card payment")
        except rowen.RowenError as error:
            if error.code != "reference_used" or not tax:
                raise
            # It was recorded with its tax, so its refunds must include the tax too.
            return self.record_payment(buyer, reference, gross, 0)
        return (gross - tax) * MICROS_PER_CENT

    def reverse(self, buyer: str, refund: str, micros: int, reason: str) -> None:
        try:
            self.record(buyer, f"{refund}-failed", micros, reason=reason, refunds=refund)
        except rowen.RowenError as error:
            # It was never recorded, or an operator has recorded it. In that case, `rowen status` lists the reversal.
            if error.code != "no_such_payment":
                raise

    def record(self, buyer: str, reference: str, micros: int, **fields: str) -> None:
        body = {"amount_micros": micros, "reference": reference, **fields}
        if not self.rowen.record_payment(buyer, body)["is_repeated"]:
            logging.info("recorded %s: %+.2f dollars for %s", reference, micros / 10**6, buyer)

    def replay(self, days: float) -> bool:
        """Copies the payments that were created, refunded or disputed in the last `days`. Returns whether all succeeded."""
        since, is_complete = time.time() - days * 86_400, True
        ids: dict[str, None] = {}
        lists: list[tuple[Any, str]] = [(self.stripe.payment_intents, "id")]
        lists += [(kind, "payment_intent") for kind in (self.stripe.refunds, self.stripe.disputes)]
        # Each list starts with the newest.
        for kind, field in lists:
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
