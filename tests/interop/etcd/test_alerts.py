"""etcd's own alert rules fire in Prometheus when they should, and not on a healthy cluster.

`ALERT_RULES` is the path of the rules of etcd's `contrib/mixin` as YAML, such as `assets/etcd/alerts.yaml` of
github.com/monitoring-mixins/website.
"""

import json
import os
import re
import shutil
import sys
from pathlib import Path
from unittest import mock
from urllib.parse import quote

from quorate_harness import ROOT, TIMEOUT_S, until
from servers import Case, EtcdError, Member, b64, eventually, serving

sys.path += [str(ROOT / "tests/bench"), str(ROOT / "tests/interop/deployment")]
import delayed_disk
from check import Prometheus

WINDOW_S = 6
FOR_S = 2
NO_LEADER = "etcdNoLeader"
SLOW_FSYNC = "etcdHighFsyncDurations"
FAILED_REQUESTS = "etcdHighNumberOfFailedGRPCRequests"
QUOTA = "etcdDatabaseQuotaLowSpace"


def instances(*members):
    return {f"127.0.0.1:{it.port}" for it in members}


class Alerts(Case):
    def setUp(self):
        self.need(os.environ.get("ALERT_RULES"), "etcd's alerts, which need their path in ALERT_RULES")
        self.need(shutil.which("prometheus"), "etcd's alerts, which need Prometheus")
        super().setUp()

    def monitor(self, members):
        rules = Path(os.environ["ALERT_RULES"]).read_text()
        rules = re.sub(r"""(\bfor"?: )"?\d+[smh]"?""", rf"\g<1>{FOR_S}s", rules)
        rules = re.sub(r"\[\d+[smh]:\d+[smh]\]", f"[{WINDOW_S}s:1s]", rules)
        rules = re.sub(r"\[\d+[smh]\]", f"[{WINDOW_S}s]", rules)
        file = self.servers.root / "rules.yml"
        file.write_text(rules)
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(file)],
            "scrape_configs": [{"job_name": "etcd", "static_configs": [{"targets": sorted(instances(*members))}]}],
        }
        self.prometheus = self.enterContext(Prometheus(self.servers.root / "prometheus", json.dumps(config)))
        eventually(lambda: len(self.query("up == 1")) == len(members))

    def query(self, expression):
        return [it["metric"] for it in self.prometheus.get(f"query?query={quote(expression)}")["result"]]

    def fired(self):
        """Returns the names of the alerts that have ever fired."""
        return {it["alertname"] for it in self.query('last_over_time(ALERTS{alertstate="firing"}[1h])')}

    def expect(self, alert, members, load=lambda: None):
        """Repeats `load` until the alert fires for exactly these members."""

        def matches():
            load()
            firing = self.query(f'ALERTS{{alertstate="firing", alertname="{alert}"}}')
            return {it["instance"] for it in firing} == instances(*members)

        until(f"{alert} fires for {[it.data.name for it in members]}", matches, TIMEOUT_S)

    def test_a_healthy_cluster_raises_nothing(self):
        members = self.servers.members(3)
        gateways = [it.gateway() for it in members]
        gateways[0].put("a", "1")
        self.monitor(members)

        def busy_for_two_windows():
            for gateway in gateways:
                gateway.put("a", "1")
                gateway.items()
                # A client's mistake and a watch that its client ends are no failures of the server.
                self.refused(11, "future revision", gateway.call, "kv/range", key=b64("a"), revision=1 << 62)
                next(gateway.watch())
            return len(self.query(f"count_over_time(up[1h]) > {2 * WINDOW_S + FOR_S}")) == len(members)

        until("enough has been scraped", busy_for_two_windows)
        self.assertEqual(self.fired(), set())
        rules = [rule for group in self.prometheus.get("rules")["groups"] for rule in group["rules"]]
        self.assertLessEqual({NO_LEADER, SLOW_FSYNC, FAILED_REQUESTS, QUOTA}, {it["name"] for it in rules})
        self.assertEqual({(it["health"], it["duration"]) for it in rules}, {("ok", FOR_S)})

    def test_a_lost_quorum_raises_no_leader_and_failed_requests(self):
        survivor, *others = members = self.servers.members(3)
        gateway = survivor.gateway()
        gateway.put("a")
        self.monitor(members)
        for member in others:
            member.kill()
        self.expect(NO_LEADER, [survivor])
        # Without this header, each write would wait for a leader for longer than the shortened window.
        gateway.headers["Grpc-Metadata-hasleader"] = "true"
        self.expect(FAILED_REQUESTS, [survivor], lambda: self.refused(14, "no leader", gateway.put, "a"))
        self.assertEqual(self.fired() & {SLOW_FSYNC, QUOTA}, set())
        serving(*(it.start(members=members) for it in others))
        eventually(lambda: gateway.put("a"))
        for alert in (NO_LEADER, FAILED_REQUESTS):
            self.expect(alert, [], lambda: gateway.put("a"))

    def test_a_full_store_raises_the_quota_alert_before_writes_fail(self):
        members = self.servers.members(3, "--quota-backend-bytes=5000000")
        gateway = members[0].gateway()
        self.monitor(members)
        for number in range(96):
            gateway.put(f"{number}", "x" * 50_000)
        self.expect(QUOTA, members)
        with self.assertRaisesRegex(EtcdError, "space exceeded"):
            gateway.put("more", "x" * 500_000)
        self.assertEqual(self.fired() & {NO_LEADER, SLOW_FSYNC}, set())
        gateway.call("kv/deleterange", key=b64("0"), range_end=b64("2"))
        self.expect(QUOTA, [])

    def test_a_slow_disk_raises_the_fsync_alert_for_its_member(self):
        can_mount = os.geteuid() == 0 and all(map(os.path.exists, ["/dev/fuse", "/dev/loop-control"]))
        self.need(can_mount, "etcd's alert for a slow disk, which needs root, FUSE and loop devices")
        # The rule's threshold is 0.5 s. At such a delay, the usual calibration would take minutes.
        with mock.patch.object(delayed_disk, "PROBES", 1):
            disk = self.servers.enter_context(delayed_disk.delayed_disk(self.servers.root / "disk", 0.7))
        fast, _, slow = members = [self.servers.add(Member) for _ in range(3)]
        slow.data = disk / slow.data.name
        for member in members:
            member.start(members=members)
        eventually(lambda: all(it.get("/readyz")[0] == 200 for it in members), 4 * TIMEOUT_S)
        self.monitor(members)
        self.expect(SLOW_FSYNC, [slow], lambda: fast.gateway().put("a"))
        self.assertNotIn(QUOTA, self.fired())
