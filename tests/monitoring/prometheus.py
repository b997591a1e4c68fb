"""Runs a real Prometheus with the shipped alert rules. Only their `for` durations and ranges are shortened."""

import contextlib
import json
import os
import re
import signal
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from machines import REPLICAS, ROOT, check, shell, wait

from dev.testbed import spawn

PROGRAM = os.environ.get("PROMETHEUS") or f"{os.environ.get('ROWEN_CI_CACHE', '/tmp/rowen-ci-cache')}/tools/prometheus"
ADDRESS = "127.0.0.1:9090"
GATEWAY_METRICS = "127.0.0.1:9464"
FOR_S = 4
RANGE_S = 15


def shorten(rules: str) -> str:
    rules = re.sub(r"(?m)^( +for: )\d+[smhd]\b", rf"\g<1>{FOR_S}s", rules)
    return re.sub(r"\[\d+[smhd]\]", f"[{RANGE_S}s]", rules)


class Prometheus:
    """Scrapes the replicas with TLS and a viewer token, as docs/guides/monitoring.md describes."""

    def __init__(self, has_gateway: bool = False) -> None:
        shell("rowen token create prometheus --role viewer >prometheus.token")
        replicas = {
            "job_name": "rowen",
            "scheme": "https",
            "tls_config": {"ca_file": "ca/ca.crt", "server_name": "replica.rowen"},
            "authorization": {"credentials_file": "prometheus.token"},
            "static_configs": [{"targets": [f"{name}.example.com:7077" for name in REPLICAS]}],
        }
        gateway = {"job_name": "rowen-gateway", "static_configs": [{"targets": [GATEWAY_METRICS]}]}
        config = {
            "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
            "rule_files": ["*alerts.yml"],
            "scrape_configs": [replicas, *[gateway] * has_gateway],
        }
        Path("prometheus.yml").write_text(json.dumps(config))
        flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=series", f"--web.listen-address={ADDRESS}"]
        process = spawn(PROGRAM, *flags, log=Path(os.environ["LOGS"], "prometheus.log"), env=None)
        targets = len(REPLICAS) + has_gateway
        wait("Prometheus to scrape its targets", lambda: len(self.query("count_over_time((up == 1)[1m:2s]) > 1")) == targets)

        # The rules are loaded late, because the shortened `RowenNoMetrics` would fire before the first scrape.
        names = ["alerts.yml", *["gateway-alerts.yml"] * has_gateway]
        for name in names:
            Path(name).write_text(shorten((ROOT / "deploy/prometheus" / name).read_text()))
        process.send_signal(signal.SIGHUP)
        wait("every rule to be evaluated", lambda: {rule["health"] for rule in self.rules()} == {"ok"})

    def get(self, path: str) -> Any:
        try:
            with urllib.request.urlopen(f"http://{ADDRESS}/api/v1/{path}", timeout=30) as response:
                return json.load(response)["data"]
        except OSError as error:
            check(getattr(error, "code", 503) == 503, f"Prometheus rejected {urllib.parse.unquote_plus(path)}: {error}")
            return {}  # Prometheus is still starting.

    def query(self, expression: str) -> list[Any]:
        return self.get("query?" + urllib.parse.urlencode({"query": expression})).get("result", [])

    def rules(self) -> list[Any]:
        return [rule for group in self.get("rules").get("groups", []) for rule in group["rules"]]

    def firing(self) -> set[str]:
        return {rule["name"] for rule in self.rules() if rule["state"] == "firing"}

    def fired(self) -> set[str]:
        """The alerts that have fired at any time."""
        return {one["metric"]["alertname"] for one in self.query('last_over_time(ALERTS{alertstate="firing"}[1h])')}

    def check_quiet(self) -> None:
        time.sleep(2 * FOR_S)
        check(not self.fired(), f"alerts fired in a healthy cluster: {self.fired()}")

    @contextlib.contextmanager
    def expect(self, alert: str, also: tuple[str, ...] = ()) -> Iterator[Callable[[], None]]:
        """Checks that the block's fault fires `alert`, at most the alerts in `also`, and that its repair resolves `alert`.

        The block creates the fault, calls the function that it receives to wait for the alert, and repairs the fault.
        """
        before = self.fired()
        check(alert not in before, f"{alert} fired before the fault")
        yield lambda: self.wait_for(alert)
        wait(f"{alert} to resolve", lambda: alert not in self.firing(), 90)
        fired = self.fired() - before
        check(alert in fired and fired <= {alert, *also}, f"expected {alert}, but these alerts fired: {fired}")
        broken = [rule for rule in self.rules() if rule["health"] != "ok"]
        check(not broken, f"rules cannot be evaluated: {broken}")

    def wait_for(self, alert: str) -> None:
        wait(f"{alert} to fire", lambda: alert in self.firing(), 90)
        for one in self.get("alerts")["alerts"]:
            check(not re.search("<error|<no value>|%!", str(one["annotations"])), f"a template is broken: {one}")
