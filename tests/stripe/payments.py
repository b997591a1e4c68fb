"""Pays through localstripe, and delivers its webhooks repeatedly, late and out of order."""

import hashlib
import hmac
import json
import queue
import socket
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.parse
import urllib.request
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import stripe

from dev.testbed import Cluster, check, free_address, free_port, run

EXAMPLE = Path(__file__).resolve().parents[2] / "examples/stripe/webhook.py"
SECRET, KEY = "whsec_test", "sk_test_1"


def is_listening(address):
    host, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


class Shop:
    def __init__(self, cluster):
        self.cluster, self.events, self.receiver = cluster, queue.Queue(), free_address()
        for address in cluster.addresses:
            name = f"r{address.split(':')[1]}"
            cluster.start(name, *cluster.prepare_replica(name, address))
            cluster.until("the replica listens", lambda address=address: is_listening(address))
            cluster.until("the cluster has a leader", lambda: cluster.run("buyer", "list", good=None))
        cluster.until("three replicas vote", lambda: cluster.run("cluster", "status").count("voter") == 3)
        cluster.run("buyer", "set", "acme", "--credit", "0")
        token = cluster.run("token", "create", "stripe", "--role", "payments", "--daily-cap", "150").strip()
        (cluster.directory / "trust").mkdir()
        (cluster.directory / "trust/ca.crt").write_bytes((cluster.tls / "ca.crt").read_bytes())
        self.variables = {"ROWEN_TOKEN": token, "ROWEN_TLS": str(cluster.directory / "trust")}
        self.variables |= {"STRIPE_API_KEY": KEY, "STRIPE_WEBHOOK_SECRET": SECRET}
        self.disputes, self.sessions = [], []
        self.url = self.add_lists(self.start_stripe())
        self.example = [sys.executable, EXAMPLE, "--api-url", self.url]
        cluster.spawn("receiver", *self.example, "--listen", self.receiver, **self.variables)
        cluster.until("the receiver listens", lambda: is_listening(self.receiver))

    def start_stripe(self):
        """Starts localstripe, which never retries. Its signed events go to a queue, from which the test delivers them."""
        events, port = self.events, free_port()

        class Recorder(BaseHTTPRequestHandler):
            def do_POST(self):
                events.put((self.rfile.read(int(self.headers["Content-Length"])), self.headers["Stripe-Signature"]))
                self.send_response(200)
                self.end_headers()

            def log_message(self, *_):
                pass

        recorder = HTTPServer(("127.0.0.1", free_port()), Recorder)
        threading.Thread(target=recorder.serve_forever, daemon=True).start()
        self.cluster.spawn("stripe", Path(sys.executable).with_name("localstripe"), "--port", port, "--from-scratch")
        self.cluster.until("localstripe listens", lambda: is_listening(f"127.0.0.1:{port}"))
        url = f"http://127.0.0.1:{port}"
        hook = {"url": f"http://127.0.0.1:{recorder.server_port}", "secret": SECRET, "events[]": "payment_intent.succeeded"}
        urllib.request.urlopen(f"{url}/_config/webhooks/test", urllib.parse.urlencode(hook).encode())
        stripe.api_base, stripe.api_key, stripe.enable_telemetry = url, KEY, False
        return url

    def add_lists(self, upstream):
        """localstripe has no disputes or Checkout Sessions, so a proxy serves those lists."""
        lists = {"/v1/disputes": self.disputes, "/v1/checkout/sessions": self.sessions}

        class Proxy(BaseHTTPRequestHandler):
            def do_GET(self):
                url = urllib.parse.urlsplit(self.path)
                if url.path in lists:
                    wanted = urllib.parse.parse_qs(url.query).get("payment_intent")
                    data = [it for it in lists[url.path] if not wanted or [it["payment_intent"]] == wanted]
                    body = json.dumps({"object": "list", "url": url.path, "has_more": False, "data": data}).encode()
                else:
                    headers = {"Authorization": self.headers["Authorization"]}
                    body = urllib.request.urlopen(urllib.request.Request(upstream + self.path, headers=headers)).read()
                self.send_response(200)
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_):
                pass

        proxy = HTTPServer(("127.0.0.1", free_port()), Proxy)
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        return f"http://127.0.0.1:{proxy.server_port}"

    def dispute(self, payment, cents, status, **fields):
        """Adds or changes the payment's dispute, and delivers its webhook."""
        dispute = {"id": f"du_{payment}", "object": "dispute", "payment_intent": payment, "amount": cents, "status": status}
        self.disputes[:] = [dispute | {"created": int(time.time()), **fields}]
        event = {"id": "evt_2", "type": "charge.dispute.updated", "data": {"object": dispute}}
        check(self.deliver(*signed(json.dumps(event).encode())) == 200, f"a dispute that is {status} was rejected")

    def pay(self, cents, currency="usd", **metadata):
        """Returns the ID of a new payment, and its webhook."""
        card = {"number": "4242424242424242", "exp_month": 12, "exp_year": 2040, "cvc": "123"}
        customer, method = stripe.Customer.create(), stripe.PaymentMethod.create(type="card", card=card)
        stripe.PaymentMethod.attach(method.id, customer=customer.id)
        payment = stripe.PaymentIntent.create(
            amount=cents, currency=currency, customer=customer.id, payment_method=method.id, metadata=metadata
        )
        stripe.PaymentIntent.confirm(payment.id)
        return payment.id, self.events.get(timeout=30)

    def refund(self, payment, cents):
        """Returns the webhook of a new refund. localstripe sends none, so it is signed here."""
        refund = stripe.Refund.create(payment_intent=payment, amount=cents).to_dict()
        return signed(json.dumps({"id": "evt_1", "type": "refund.created", "data": {"object": refund}}).encode())

    def deliver(self, body, signature):
        request = urllib.request.Request(f"http://{self.receiver}/", body, {"Stripe-Signature": signature})
        try:
            return urllib.request.urlopen(request, timeout=60).status
        except urllib.error.HTTPError as error:
            return error.code

    def expect(self, dollars, payments):
        left = self.cluster.json("buyer", "list")["buyers"][0]["left_micros"]
        found = (left / 10**6, len(self.cluster.json("invoice", "--tenant", "acme")["payments"]))
        check(found == (dollars, payments), f"the credit and the payments are {found}, not {(dollars, payments)}")

    def leader(self):
        replicas = self.cluster.json("cluster", "status")["replicas"]
        return next(f"r{one['addr'].split(':')[1]}" for one in replicas if one["role"] == "leader")


def signed(body, age_s=0):
    at = int(time.time()) - age_s
    return body, f"t={at},v1={hmac.new(SECRET.encode(), b'%d.%s' % (at, body), hashlib.sha256).hexdigest()}"


def five_deliveries_across_a_leader_change_count_once(shop):
    payment, event = shop.pay(10_000, rowen_buyer="acme")
    statuses, leader = [shop.deliver(*event) for _ in range(2)], shop.leader()
    shop.cluster.kill(leader)
    statuses += [shop.deliver(*event) for _ in range(3)]
    check(statuses == [200] * 5 and shop.leader() != leader, f"the deliveries got {statuses}")
    shop.cluster.start(leader)
    shop.expect(100, 1)
    refund = shop.refund(payment, 2_500)
    check([shop.deliver(*one) for one in (refund, refund, event)] == [200] * 3, "a refund was rejected")
    shop.expect(75, 2)


def a_refund_can_arrive_before_its_payment(shop):
    payment, event = shop.pay(1_000, rowen_buyer="acme")
    check(shop.deliver(*shop.refund(payment, 400)) == shop.deliver(*event) == 200, "an event was rejected")
    shop.expect(81, 4)


def nothing_else_is_credited(shop):
    _, (body, signature) = shop.pay(100, rowen_buyer="acme")
    cases = {
        "a changed body": ((body + b" ", signature), 400),
        "an old signature": (signed(body, age_s=600), 400),
        "no signature": ((body, ""), 400),
        "another product": (shop.pay(100)[1], 200),
        "euros": (shop.pay(100, "eur", rowen_buyer="acme")[1], 503),
        "an unknown buyer": (shop.pay(100, rowen_buyer="nobody")[1], 503),
        "more than the daily cap": (shop.pay(4_100, rowen_buyer="acme")[1], 503),
    }
    for name, (event, status) in cases.items():
        check(shop.deliver(*event) == status, f"{name} did not get status {status}")
    shop.expect(81, 4)


def a_replay_adds_only_what_is_missing(shop):
    replay = run(*shop.example, "--replay", "1", env=shop.cluster.env | shop.variables, good=(1,))
    check(replay.stderr.count("cannot record") == 3 and "daily cap" in replay.stderr, replay.stderr)
    shop.expect(82, 5)


def copy_with_refunds(shop, payment, statuses):
    """localstripe's refunds cannot fail, so the example gets a refund of $4 for each status from this test."""
    script = f"""
import types, webhook
books = webhook.Books({KEY!r}, {shop.url!r})
refunds = [types.SimpleNamespace(id=f"re_{payment}_{{n}}", amount=400, created=0, status=it) for n, it in enumerate({statuses!r})]
books.stripe.refunds.list = lambda _: types.SimpleNamespace(auto_paging_iter=lambda: reversed(refunds))
books.copy(books.stripe.payment_intents.retrieve({payment!r}).to_dict())
"""
    env = shop.cluster.env | shop.variables
    path = f"{Path(__file__).parents[2] / 'examples/stripe'}:{env.get('PYTHONPATH', '')}"
    run(sys.executable, "-B", "-c", script, env=env | {"PYTHONPATH": path})


def a_failed_refund_is_reversed_and_can_be_repeated(shop):
    payment, _ = shop.pay(500, rowen_buyer="acme")
    for statuses in (["pending"], ["failed"], ["failed", "failed", "succeeded"]):
        copy_with_refunds(shop, payment, statuses)
    shop.expect(83, 9)


def tax_is_no_credit_and_a_dispute_takes_the_rest(shop):
    payment, event = shop.pay(1_190, rowen_buyer="acme")
    shop.sessions.append({"object": "checkout.session", "payment_intent": payment, "total_details": {"amount_tax": 190}})
    check(shop.deliver(*event) == shop.deliver(*shop.refund(payment, 119)) == 200, "an event was rejected")
    shop.expect(92, 11)
    for status, dollars, payments in [
        ("warning_needs_response", 92, 11),
        ("needs_response", 83, 12),
        ("under_review", 83, 12),
        ("lost", 83, 12),
        ("appeal_under_review", 83, 12),
        ("won", 92, 13),
        ("won", 92, 13),
    ]:
        shop.dispute(payment, 1_190, status)
        shop.expect(dollars, payments)


def the_refund_of_an_operators_payment_is_reported(shop):
    payment, event = shop.pay(600_000, rowen_buyer="acme")
    shop.cluster.run("buyer", "paid", "acme", "6000", "--reference", payment)
    check(shop.deliver(*event) == 200, "the operator's record was not recognized")
    check(shop.deliver(*shop.refund(payment, 600_000)) == 503, "the token recorded the refund")
    [problem] = [it for it in shop.cluster.json("status")["problem_details"] if it["kind"] == "refund_unrecorded"]
    shop.cluster.run(*problem["message"].split("`")[1].split()[1:])
    shop.expect(92, 15)
    check("refund" not in shop.cluster.run("status"), "the problem remains")


def a_dispute_takes_the_credit_of_a_refund_that_fails(shop):
    payment, _ = shop.pay(500, rowen_buyer="acme")
    dispute = {"id": "du_2", "object": "dispute", "payment_intent": payment, "amount": 500, "created": 1}
    for status, refund, dollars, payments in [("lost", "pending", 92, 18), ("lost", "failed", 92, 20), ("won", "failed", 97, 22)]:
        shop.disputes[:] = [dispute | {"status": status}]
        copy_with_refunds(shop, payment, [refund])
        shop.expect(dollars, payments)


def a_prevented_dispute_counts_if_it_has_taken_money(shop):
    payment, event = shop.pay(700, rowen_buyer="acme")
    check(shop.deliver(*event) == 200, "an event was rejected")
    shop.dispute(payment, 700, "prevented", balance_transactions=[])
    shop.expect(104, 23)
    shop.dispute(payment, 700, "prevented", balance_transactions=[{"object": "balance_transaction", "amount": -700}])
    shop.expect(97, 24)


with tempfile.TemporaryDirectory() as directory:
    with Cluster(Path(directory), [free_address() for _ in range(3)], tls=True) as cluster:
        shop = Shop(cluster)
        for test in (
            five_deliveries_across_a_leader_change_count_once,
            a_refund_can_arrive_before_its_payment,
            nothing_else_is_credited,
            a_replay_adds_only_what_is_missing,
            a_failed_refund_is_reversed_and_can_be_repeated,
            tax_is_no_credit_and_a_dispute_takes_the_rest,
            the_refund_of_an_operators_payment_is_reported,
            a_dispute_takes_the_credit_of_a_refund_that_fails,
            a_prevented_dispute_counts_if_it_has_taken_money,
        ):
            test(shop)
            print("ok:", test.__name__.replace("_", " "))
