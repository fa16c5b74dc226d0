"""A real Prometheus with the configuration and the rules of `packaging/monitoring/`."""

import json
import re
import shutil
import urllib.parse

from system.harness.network import free_ports, get
from system.harness.processes import ROOT, until

MONITORING = ROOT / "packaging/monitoring"


class Prometheus:
    """Scrapes `cluster` every 2 s. With `is_impatient`, an alert fires after a second."""

    def __init__(self, cluster, is_impatient=False):
        self.address = f"127.0.0.1:{free_ports(1)[0]}"
        folder = shutil.copytree(MONITORING, cluster.folder / "prometheus")
        config, rules = folder / "prometheus.yml", folder / "alerts.yml"
        text = re.sub(r"targets: \[.*\]", f"targets: {json.dumps(list(cluster.admin.values()))}", config.read_text())
        config.write_text(text.replace("evaluation_interval: 15s", "evaluation_interval: 1s").replace("15s", "2s"))
        if is_impatient:
            rules.write_text(re.sub(r"(?m)^(\s+for:) \w+", r"\1 1s", rules.read_text()))
        flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={self.address}"]
        process = cluster.spawn("prometheus", "prometheus", *flags, cwd=folder)
        until("a ready Prometheus", lambda: process.check() or get(f"http://{self.address}/-/ready", may_fail=True))

    def ask(self, path, **parameters):
        return json.loads(get(f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"))["data"]

    def values(self, query):
        found = (series["value"][1] for series in self.ask("query", query=query)["result"])
        return [float(value) for value in found if value != "NaN"]

    def alerts(self):
        """The labels of the alerts that fire."""
        return [series["metric"] for series in self.ask("query", query='ALERTS{alertstate="firing"}')["result"]]

    def rules(self):
        return [rule for group in self.ask("rules")["groups"] for rule in group["rules"]]
