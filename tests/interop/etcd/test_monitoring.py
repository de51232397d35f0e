"""The health checks and the metrics have etcd's names and answers."""

import re
import time

from quorate_harness import free_port
from servers import Case, Member, b64, eventually, serving

# What etcd's dashboard and alerts query.
NAMES = [
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_server_quota_backend_bytes",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_sent_bytes_total",
    "etcd_network_peer_round_trip_time_seconds_bucket",
    "etcd_network_peer_sent_failures_total",
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_failed_total",
    "grpc_server_started_total",
    "grpc_server_handled_total",
    "grpc_server_handling_seconds_bucket",
    "process_resident_memory_bytes",
]


def total(member, name, *labels):
    samples = re.findall(rf"^{name}(\{{.*\}})? (\S+)$", member.get("/metrics")[1], re.MULTILINE)
    return sum(float(value) for found, value in samples if all(label in found for label in labels))


class Monitoring(Case):
    def test_sizes_and_counts_are_those_of_the_clients_keys(self):
        (member,) = self.servers.members(1, "--quota-backend-bytes=20000000")
        self.assertEqual(total(member, "etcd_server_quota_backend_bytes"), 20_000_000)
        gateway = member.gateway()
        for _ in range(3):
            gateway.call("kv/put", key=b64("a"), value=b64("x" * 10_000))
        self.assertEqual(total(member, "etcd_debugging_mvcc_keys_total"), 1)
        self.assertEqual([total(member, f"etcd_mvcc_{it}_total") for it in ("put", "delete")], [3, 0])
        size = int(gateway.call("maintenance/status")["dbSize"])
        self.assertEqual(size, total(member, "etcd_mvcc_db_total_size_in_bytes"))

    def test_the_probes_answer_as_etcds_do(self):
        etcd = self.servers.etcd()
        port = free_port()
        (member,) = self.servers.members(1, f"--listen-metrics-urls=http://127.0.0.1:{port}")
        for path in [
            "/health",
            "/health?serializable=true",
            "/livez",
            "/livez?verbose",
            "/livez/serializable_read",
            "/readyz",
            "/readyz/linearizable_read?verbose",
            "/readyz/data_corruption",
        ]:
            self.assertEqual(member.get(path, port), Member.get(etcd, path), path)
        self.assertEqual(member.get("/readyz/other", port)[0], 404)
        monitor = member.gateway()
        monitor.connection.port = port
        self.refused(12, "on a client URL", monitor.put, "a")

    def test_a_lost_quorum_shows_at_once(self):
        members = self.servers.members(3)
        survivor = members[0]
        survivor.gateway().put("a", "1")
        eventually(lambda: all(f"\n{name}" in survivor.get("/metrics")[1] for name in NAMES))
        watch = survivor.gateway().watch()
        next(watch)
        streams = ['grpc_service="etcdserverpb.Watch"', 'grpc_type="bidi_stream"']
        self.assertEqual(
            [total(survivor, f"grpc_server_{it}_total", *streams) for it in ("started", "handled")], [1, 0]
        )
        for member in members[1:]:
            member.kill()
        eventually(lambda: total(survivor, "etcd_server_has_leader") == 0)
        begun = time.monotonic()
        self.assertEqual(survivor.get("/health"), (503, '{"health":"false","reason":"RAFT NO LEADER"}'))
        self.assertLess(time.monotonic() - begun, 2)
        paths = ["/livez", "/readyz", "/readyz?exclude=linearizable_read", "/health?serializable=true"]
        self.assertEqual([survivor.get(path)[0] for path in paths], [200, 503, 200, 200])
        self.refused(14, "no leader", survivor.gateway().put, "a")
        self.assertEqual(total(survivor, "grpc_server_handled_total", '"Unavailable"', '"Put"'), 1)
        self.assertGreater(total(survivor, "etcd_network_peer_sent_failures_total"), 0)
        self.assertEqual([total(survivor, f"etcd_network_{it}_peers") for it in ("active", "known")], [0, 3])
        serving(members[1].start(members=members))
        eventually(lambda: survivor.get("/readyz")[0] == 200)
