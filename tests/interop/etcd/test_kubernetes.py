"""An unmodified kube-apiserver that stores its objects in Quorate."""

import http.client
import json
import os
import secrets
import ssl
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import pairwise
from pathlib import Path

from quorate_harness import TIMEOUT_S, free_port, run
from servers import Case, Server, eventually, kill_leader

KILLS = int(os.environ.get("KILLS", "20"))
MAPS = "/api/v1/namespaces/default/configmaps"


class ApiServer(Server):
    def start(self, nodes):
        self.data.mkdir()
        self.token = secrets.token_hex()
        (self.data / "tokens").write_text(f"{self.token},admin,1,system:masters\n")
        run("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", "key", cwd=self.data)
        subject = ["-subj", "/CN=kube", "-addext", "subjectAltName=IP:127.0.0.1"]
        run("openssl", "req", "-x509", "-key", "key", *subject, "-out", "cert", cwd=self.data)
        self.tls = ssl.create_default_context(cafile=self.data / "cert")
        flags = f"""--etcd-servers={",".join(node.url for node in nodes)} --watch-cache=false
            --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={self.port}
            --endpoint-reconciler-type=none --service-cluster-ip-range=192.0.2.0/24
            --tls-cert-file=cert --tls-private-key-file=key --token-auth-file=tokens --authorization-mode=RBAC
            --service-account-issuer=https://127.0.0.1:{self.port}
            --service-account-key-file=key --service-account-signing-key-file=key"""
        self.spawn("kube-apiserver", *flags.split(), cwd=self.data)
        eventually(lambda: self.call("GET", "/api/v1/namespaces/default")[0] == 200, 2 * TIMEOUT_S)

    def lines(self, method, path, body=None):
        """Yields the status, then each line of the response."""
        with closing(http.client.HTTPSConnection("127.0.0.1", self.port, timeout=TIMEOUT_S, context=self.tls)) as link:
            headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
            link.request(method, path, body and json.dumps(body), headers)
            with link.getresponse() as response:
                yield response.status
                yield from response

    def call(self, *request):
        status, *lines = self.lines(*request)
        return status, json.loads(b"".join(lines))


def change(config_map):
    """Returns the resource version, the name, and the number of the write that made this version."""
    return int(config_map["metadata"]["resourceVersion"]), config_map["metadata"]["name"], int(config_map["data"]["n"])


class Kubernetes(Case):
    def check(self, **shape):
        endpoints = ",".join(node.url for node in self.servers.cluster(**shape))
        settings = os.environ | {"KUBE_PORT": str(free_port())}
        subprocess.run([Path(__file__).with_name("kube.sh"), endpoints], env=settings, check=True)

    def test_one_node(self):
        self.check()

    def test_three_nodes(self):
        self.check(voters=3)

    def test_two_nodes_and_a_witness(self):
        self.check(voters=2, witnesses=1)

    def test_a_watcher_sees_each_change_once_through_leader_kills(self):
        nodes, api = self.servers.cluster(3), self.servers.add(ApiServer)
        api.start(nodes)
        start = api.call("GET", MAPS)[1]["metadata"]["resourceVersion"]
        acknowledged, failed, times, seen, stop = [], {}, [], [], threading.Event()

        def write():
            number, exists = 0, False
            while not stop.wait(0.02):
                number += 1
                name = f"map-{number // 5}"
                exists = exists and number % 5 != 0
                request = ("PUT", f"{MAPS}/{name}") if exists else ("POST", MAPS)
                status, answer = api.call(*request, {"metadata": {"name": name}, "data": {"n": str(number)}})
                if status in (200, 201):
                    acknowledged.append(change(answer))
                    times.append(time.monotonic())
                else:
                    failed[number] = (status, answer["message"])
                exists = exists or status in (201, 409)

        def watch():
            while not stop.is_set() or not seen or seen[-1][0] < acknowledged[-1][0]:
                version = seen[-1][0] if seen else start
                status, before = None, len(seen)
                with suppress(OSError, http.client.HTTPException):
                    lines = api.lines("GET", f"{MAPS}?watch=1&timeoutSeconds=3&resourceVersion={version}")
                    status = next(lines)
                    for event in map(json.loads, lines):
                        if event["type"] in ("ADDED", "MODIFIED"):
                            seen.append(change(event["object"]))
                        else:
                            self.assertGreaterEqual(event["object"].get("code", 0), 500, event)
                if stop.is_set() and len(seen) == before:
                    self.assertLess(time.monotonic(), times[-1] + TIMEOUT_S, f"the watch is stuck: {status}")

        def progress():
            goal = len(acknowledged) + 10
            eventually(lambda: len(acknowledged) >= goal or (writer.done() and writer.result()))

        with ThreadPoolExecutor(2) as pool:
            writer, watcher = pool.submit(write), pool.submit(watch)
            try:
                for _ in range(KILLS):
                    progress()
                    kill_leader(nodes)
                progress()
            finally:
                stop.set()
            writer.result(), watcher.result()
        # A failed write may have taken effect, but at most once.
        self.assertEqual([it for it in seen if it[2] not in failed], acknowledged)
        self.assertEqual(len({it[2] for it in seen}), len(seen))
        self.assertEqual([it[0] for it in seen], sorted({it[0] for it in seen}))
        stored = [change(it) for it in eventually(lambda: api.call("GET", MAPS)[1].get("items"))]
        self.assertLessEqual({it for it in stored if it[0] <= seen[-1][0]}, set({it[1]: it for it in seen}.values()))
        self.assertEqual({it[1] for it in seen} - {it[1] for it in stored}, set())
        pauses = sorted(after - before for before, after in pairwise(times))[-KILLS:]
        print(f"\n{KILLS} kills, {len(acknowledged)} acknowledged writes, {len(seen)} events, failed writes: {failed}")
        print(f"the {KILLS} longest pauses: median {pauses[len(pauses) // 2]:.2f} s, maximum {pauses[-1]:.2f} s")
