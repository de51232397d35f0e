"""Encryption, limits, scrubbing, proofs and traces."""

import json
import os
import re
import socket
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from itertools import groupby, pairwise

from promise_case import BINARY, Case, Tap, shell
from quorate_harness import TIMEOUT_S, Etcd, Node, form_cluster, form_mesh, free_address, retry, until
from trace_nodes import ENVIRONMENT, collector

SECRET = "confidential"


class Network(Case):
    def assert_encrypted(self, tap: Tap, writer: Node, reader: Node) -> None:
        value = SECRET * 2000
        for prefix in ([], ["reg"]):
            before = len(tap.seen)
            writer.retry(*prefix, "put", SECRET, value)
            retry(partial(reader.run, *prefix, "get", SECRET))
            self.assertEqual(reader.text(*prefix, "get", SECRET), value)
            # This fails if the value has bypassed the tap, and if it is merely encoded or compressed.
            self.assertGreater(len(zlib.compress(tap.seen[before:])), len(value))
        self.assertFalse(SECRET.encode() in tap.seen)

    def test_no_plaintext_passes_between_nodes(self) -> None:
        tap, nodes = Tap(), []
        for name in "ab":
            address = free_address()
            node = Node(BINARY, self.directory / name, "--advertise", tap.to(address), listen=address)
            nodes.append(self.enterContext(node.start()))
        form_cluster(nodes)
        self.assert_encrypted(tap, *nodes)

    def test_no_plaintext_passes_between_etcd_members_with_http_urls(self) -> None:
        tap = Tap()
        listen = {name: free_address() for name in "ab"}
        urls = {name: f"http://{tap.to(address)}" for name, address in listen.items()}
        cluster = ",".join(map("=".join, urls.items()))
        for name, url in urls.items():
            client = f"http://{free_address()}"
            flags = [f"--name={name}", f"--data-dir={self.directory / name}", f"--initial-cluster={cluster}"]
            flags += [f"--listen-peer-urls=http://{listen[name]}", f"--initial-advertise-peer-urls={url}"]
            flags += [f"--{kind}-client-urls={client}" for kind in ("listen", "advertise")]
            self.background(name, BINARY, "etcd", *flags)
        nodes = [Node(BINARY, self.directory / name) for name in urls]
        for node in nodes:
            node.retry("reg", "put", "ready", "yes")
        self.assert_encrypted(tap, *nodes)

    def test_the_upload_limit_excludes_http(self) -> None:
        node, value = self.node("a", "--upload", "10kB"), os.urandom(1_000_000)
        node.run("put", "key", "-", input=value)
        began = time.monotonic()
        self.assertEqual(node.request("GET", "/v1/stores/main/keys/key"), value)
        self.assertLess(time.monotonic() - began, 30, "the limit would make it 100 s")

    def test_a_token_with_a_prefix_cannot_name_an_application(self) -> None:
        (node,) = self.cluster("a")
        whole = "Bearer " + node.json("token", "create", "whole")["token"]
        narrow = "Bearer " + node.json("token", "create", "narrow", "--prefix", "orders.")["token"]
        node.request("POST", "/v1/events/orders.new?app=shop", "order", Authorization=whole)
        node.request("POST", "/v1/events/orders.new", "order", Authorization=narrow)
        with self.assertRaisesRegex(AssertionError, ", 403, "):
            node.request("POST", "/v1/events/orders.new?app=shop", "order", Authorization=narrow)


class Storage(Case):
    def test_the_scrubber_finds_damage_by_itself_and_audits_it_before_the_repair(self) -> None:
        node, peer, value = self.node("a"), self.node("b"), os.urandom(300_000)
        form_mesh([node, peer])
        node.run("put", "key", "-", input=value)
        (blob,) = (it.with_suffix("") for it in node.data.glob("content/*.groups"))
        until("the peer has the blob", (peer.data / "content" / blob.name).exists)
        peer.stop()
        intact = blob.read_bytes()
        blob.chmod(0o600)
        blob.write_bytes(intact[:-16] + bytes(16))

        def actions() -> list[str]:
            records = node.attempt("--json", "audit").stdout.decode()
            return re.findall(r'"action":"(\w+) damage"', records)

        # The first pass begins a minute after startup.
        self.assertEqual(until("the damage is found", actions, 60 + TIMEOUT_S, interval_s=1), ["find"])
        peer.start()
        until("the damage is repaired", lambda: "repair" in actions(), interval_s=1)
        self.assertEqual(actions(), ["find", "repair"])
        self.assertEqual(blob.read_bytes(), intact)

    def test_doctor_warns_before_the_quota_is_reached(self) -> None:
        (node,) = self.cluster("a")
        node.run("reg", "limits", "--quota", "1MiB")

        def verdict() -> str:
            checks = map(json.loads, node.attempt("--json", "doctor").stdout.splitlines())
            check = next(it for it in checks if it["check"] == "quota")
            return "warn" if check["warning"] else "pass" if check["ok"] else "fail"

        verdicts = []
        for key in range(12):
            node.attempt("reg", "put", key, "x" * 95_000)
            verdicts.append(verdict())
        node.run("reg", "limits", "--quota", "8MiB")
        self.assertEqual([it for it, _ in groupby([*verdicts, verdict()])], ["pass", "warn", "fail", "pass"])

    def test_a_refused_write_raises_nospace_on_every_member(self) -> None:
        addresses = [free_address() for _ in range(2)]
        pairs = zip("ab", addresses, strict=True)
        nodes = [self.node(name, "--etcd", address, "--etcd-auth", "none") for name, address in pairs]
        form_cluster(nodes)
        nodes[0].run("reg", "limits", "--quota", "1MiB")
        nodes[0].run("reg", "put", "first", "-", input="x" * 600_000)

        def shows_alarm(address: str) -> bool:
            with closing(HTTPConnection(address, timeout=TIMEOUT_S)) as connection:
                connection.request("POST", "/v3/maintenance/alarm", "{}")
                return b"NOSPACE" in connection.getresponse().read()

        self.assertFalse(any(map(shows_alarm, addresses)))
        self.assertNotEqual(nodes[0].attempt("reg", "put", "second", "-", input="x" * 600_000).returncode, 0)
        until("every member shows the alarm", lambda: all(map(shows_alarm, addresses)))
        nodes[0].run("reg", "delete", "first")
        until("the alarm ends", lambda: not any(map(shows_alarm, addresses)))

    def test_a_mirror_warns_at_startup_of_a_small_disk(self) -> None:
        warning = "the disk is too small"
        fitting = self.node("a", "--quota", "10MB", subcommand="mirror serve")
        excessive = self.node("b", "--quota", "1000000GB", subcommand="mirror serve")
        until("the mirror warns", lambda: warning in excessive.log.read_text())
        self.assertNotIn(warning, fitting.log.read_text())

    def test_writes_continue_while_the_first_proof_is_built(self) -> None:
        node = self.node("a")
        node.run("import", "-", input="\n".join(json.dumps({"key": f"k{it}"}) for it in range(100_000)))
        write = partial(node.request, "PUT", "/v1/stores/main/keys/other", "value")
        write()
        with ThreadPoolExecutor() as pool:
            times = [time.monotonic()]
            proof = pool.submit(node.request, "GET", "/v1/stores/main/proofs/k1")
            while not proof.done():
                write()
                times.append(time.monotonic())
        proof.result()
        self.assertLess(max(b - a for a, b in pairwise(times)), (times[-1] - times[0]) / 2)

    def test_the_steps_of_a_transaction_on_an_external_etcd(self) -> None:
        etcd = self.enterContext(Etcd(self.directory / "etcd").start())
        node = self.node("a", "--registry", f"etcd://127.0.0.1:{etcd.port}")
        node.retry("reg", "put", "ready", "yes")
        script = f"echo $QUORATE_TOKEN held > {self.events}; exec sleep infinity"
        self.background("holder", *node.command("lock", "job", "--", "sh", "-c", script))
        fence = f"--fence=job:{self.await_event('held')[0]}"
        plain, negated = "--if=absent none", "--if=value ready != no"
        otherwise = [f"--else=get k{it}" for it in range(5)]
        limits = [(128, []), (127, [plain]), (126, [plain, fence]), (126, [plain, negated]), (127, [negated])]
        for limit, flags in [*limits, (122, [plain, negated, *otherwise])]:
            with self.subTest(flags):
                command = ["reg", "txn", *flags, *(f"--then=put k{it} v" for it in range(limit))]
                node.run(*command)
                self.assertFalse(node.succeeds(*command, "--then=put more v"))


class Traces(Case):
    def test_spans_have_no_token_and_no_output_of_a_program(self) -> None:
        exports: list[bytes] = []
        url = self.enterContext(collector(lambda _, body: exports.append(body)))
        env = ENVIRONMENT | {"OTEL_EXPORTER_OTLP_ENDPOINT": url, "OTEL_BSP_SCHEDULE_DELAY": "100"}
        nodes = [self.node(name, "--apps", env=env) for name in "ab"]
        form_cluster(nodes)
        node = nodes[0]
        token = node.json("token", "create", "client")["token"]
        node.request("PUT", "/v1/registry/keys/key", "value", Authorization=f"Bearer {token}")
        with self.assertRaisesRegex(AssertionError, ", 401, "):
            node.request("GET", "/v1/registry/keys/key", Authorization=f"Bearer {token}0")
        # The first start on each node fails, because the reason for a failure can quote the output.
        script = f"echo {SECRET}; echo {SECRET} >&2; mkdir {self.directory}/$QUORATE_NODE 2>&- && exit 1"
        self.apply(node, "run = " + shell(f"{script}; echo $QUORATE_NODE start >> {self.events}; exec sleep infinity"))
        first = self.await_event("start")[0]
        self.await_ready(node)
        node.attempt("app", "move", "shop", next(it.id for it in nodes if it.id != first))
        self.await_event("start", 2)
        spans = (b"start program", b"PUT /v1/registry/keys", b"GET /v1/registry/keys")
        until("the spans are exported", lambda: all(it in b"".join(exports) for it in spans))
        for node in nodes:
            node.stop()
        for secret in (SECRET, token[-32:]):
            self.assertFalse(secret.encode() in b"".join(exports), secret)

    def test_a_silent_collector_hardly_delays_a_stop(self) -> None:
        silent = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        silent.settimeout(TIMEOUT_S)
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        env = ENVIRONMENT | {"OTEL_EXPORTER_OTLP_ENDPOINT": url, "OTEL_EXPORTER_OTLP_TIMEOUT": "60000"}
        node = self.node("a", env=env)
        node.request("PUT", "/v1/stores/main/keys/exporting", "value")
        self.enterContext(silent.accept()[0])
        node.request("PUT", "/v1/stores/main/keys/queued", "value")
        began = time.monotonic()
        node.stop()
        self.assertLess(time.monotonic() - began, 4, "a second, and time for the rest of the shutdown")
        self.assertEqual(node.process.returncode, 0)
