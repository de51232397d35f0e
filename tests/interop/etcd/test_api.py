"""What a comparison with one etcd server does not show: faults, limits, access control and Quorate's own commands."""

import http.client
import json
import os
import random
import signal
import socket
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from quorate_harness import BACKUP_KEY, run
from servers import BINARY, Case, EtcdError, Node, b64, certificate, eventually, kill_leader, leader, text


def events(responses):
    return (event for response in responses for event in response.get("events", []))


class Faults(Case):
    def test_a_watch_that_moves_between_members_misses_nothing(self):
        nodes, written, stop = self.servers.cluster(3), [], threading.Event()

        def write(node):
            gateway, count = node.gateway(), 0
            while not stop.wait(0.005):
                count += 1
                try:
                    written.append(gateway.put(f"{node.port}/{count}"))
                except (OSError, http.client.HTTPException, EtcdError):
                    stop.wait(0.1)

        seen = [nodes[0].gateway().put("first")]

        def watch():
            for node in nodes * 10_000:
                try:
                    for event in events(node.gateway().watch(start_revision=seen[-1] + 1)):
                        seen.append(int(event["kv"]["mod_revision"]))
                        if text(event["kv"]["key"]) == "last":
                            return
                except (OSError, http.client.HTTPException, EtcdError, ValueError):
                    time.sleep(0.01)

        with ThreadPoolExecutor(4) as pool:
            tasks = [pool.submit(watch), *(pool.submit(write, node) for node in nodes)]
            try:
                for _ in range(3):
                    kill_leader(nodes, 0.5)
            finally:
                stop.set()
            for task in tasks[1:]:
                task.result()
            eventually(lambda: nodes[0].gateway().put("last"))
            tasks[0].result()
        # Every key has version 1, so no write of unknown outcome was repeated.
        items = nodes[1].gateway().items(sort_target="MOD", sort_order="ASCEND")
        self.assertEqual(seen, [int(it["mod_revision"]) for it in items if it["version"] == "1"])
        self.assertLessEqual(set(written), set(seen))

    def test_a_paused_leader_serves_no_stale_read(self):
        nodes = self.servers.cluster(3)
        paused = leader(nodes)
        other, reader = next(it for it in nodes if it is not paused).gateway(), paused.gateway()
        reader.put("key", "old")
        paused.process.send_signal(signal.SIGSTOP)
        eventually(lambda: other.put("key", "new"))
        threading.Timer(0.2, paused.process.send_signal, [signal.SIGCONT]).start()
        self.assertEqual(text(eventually(reader.items)[0]["value"]), "new")

    def test_a_stream_that_requires_a_leader_ends_without_one(self):
        nodes = self.servers.cluster(2)
        gateway = nodes[0].gateway()
        gateway.headers["Grpc-Metadata-hasleader"] = "true"
        watch = gateway.watch()
        next(watch)
        nodes[1].kill()
        self.refused(14, "etcdserver: no leader", next, watch)
        self.refused(14, "etcdserver: no leader", gateway.put, "key")
        self.assertEqual(nodes[0].gateway().items(serializable=True), [])

    def test_members_catch_up_from_snapshot_files(self):
        nodes = self.servers.cluster(2, witnesses=1)
        gateway = nodes[0].gateway()

        def fill(rounds):
            for number in range(rounds):
                self.revision = eventually(lambda n=number: gateway.put(f"key/{n % 70}", os.urandom(1 << 20)))

        def snapshot_files():
            # A member waits for its turn to compact, and then for further entries.
            gateway.put("filler", os.urandom(1 << 20))
            return nodes[0].json("cluster", "status")["usage"]["snapshot_files"]

        def digest(node):
            node.gateway().call("kv/range", key=b64("barrier"))
            return node.gateway().call("maintenance/hashkv", revision=past)["hash"]

        fill(40)
        past = self.revision
        fill(40)
        eventually(snapshot_files)
        nodes[1].kill()
        old = set(nodes[0].data.glob("journal/*.snapshot"))
        fill(75)
        eventually(lambda: snapshot_files() and set(nodes[0].data.glob("journal/*.snapshot")) - old)
        nodes[1].start()
        nodes.append(self.servers.join(nodes[0], "--learner"))
        expected = digest(nodes[0])
        nodes[0].kill()
        nodes[0].start()
        self.assertEqual([eventually(lambda node=node: digest(node)) for node in nodes], [expected] * 3)

        nodes[2].kill()
        for path in nodes[2].data.glob("journal/*.snapshot"):
            with path.open("r+b") as file:
                file.write(b"damage")
        nodes[2].start()
        self.assertEqual(eventually(lambda: digest(nodes[2])), expected)
        self.assertNotIn("halted", nodes[2].json("cluster", "status"))


class Locks(Case):
    def test_a_waiter_whose_lease_has_expired_gets_no_lock(self):
        (node,) = self.servers.cluster()
        gateway = node.gateway()
        held = gateway.call("lock/lock", name=b64("job"), lease=gateway.call("lease/grant", TTL=600)["ID"])
        short = gateway.call("lease/grant", TTL=2)["ID"]
        self.refused(2, "session is expired", gateway.call, "lock/lock", name=b64("job"), lease=short)
        with ThreadPoolExecutor(1) as pool:
            waiter = pool.submit(run, "etcdctl", "--endpoints", node.url, "lock", "job", "echo", "held")
            eventually(lambda: len(gateway.items()) == 2)
            self.assertFalse(waiter.done())
            gateway.call("lock/unlock", key=held["key"])
            self.assertEqual(waiter.result(), "held\n")

    def test_an_election(self):
        (node,) = self.servers.cluster()
        gateway, name = node.gateway(), b64("primary")
        self.refused(2, "election: no leader", gateway.call, "election/leader", name=name)
        first = gateway.call("election/campaign", name=name, value=b64("one"))["leader"]
        observed = (text(it["kv"]["value"]) for it in gateway.stream("election/observe", {"name": name}))
        self.assertEqual(next(observed), "one")
        with socket.create_connection(("127.0.0.1", node.port)) as impatient:
            body = json.dumps({"name": name})
            impatient.sendall(
                f"POST /v3/election/campaign HTTP/1.1\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
            )
            eventually(lambda: len(gateway.items()) == 2)
        eventually(lambda: len(gateway.items()) == 1, 30)
        with ThreadPoolExecutor(1) as pool:
            second = pool.submit(node.gateway().call, "election/campaign", name=name, value=b64("two"))
            gateway.call("election/proclaim", leader=first, value=b64("still one"))
            self.assertEqual(next(observed), "still one")
            gateway.call("election/resign", leader=first)
            second.result()
        self.assertEqual(next(observed), "two")
        self.refused(2, "election: not leader", gateway.call, "election/proclaim", leader=first)


class Limits(Case):
    def test_a_cluster_that_is_not_ready_says_what_to_do(self):
        node = self.servers.add(Node)
        node.start()
        self.refused(9, "cluster init", node.gateway().put, "key")
        node.run("cluster", "init")
        node.gateway().put("key")
        self.assertIn("feature level 4, the highest", node.run("doctor"))

    def test_bad_input(self):
        (node,) = self.servers.cluster()
        gateway = node.gateway()
        self.refused(3, "etcdserver: request is too large", gateway.put, "key", "x" * 1_600_000)
        self.refused(3, "too many operations", gateway.call, "kv/txn", success=[{"request_range": {"key": "YQ"}}] * 129)
        self.refused(3, "base64", gateway.call, "kv/put", key="not base64!")
        self.refused(12, "kv/rangestream is not implemented", gateway.call, "kv/rangestream")
        self.assertIn("header", gateway.call("kv/put", key=b64("key"), prevKv=True, field_of_a_newer_client=1))
        gateway.headers["Origin"] = "https://example.org"
        self.refused(7, "web page", gateway.items)

    def test_websocket_is_refused_by_name(self):
        gateway = self.servers.cluster()[0].gateway()
        gateway.connection.request("GET", "/v3/watch", headers={"Upgrade": "websocket", "Connection": "Upgrade"})
        self.assertIn("WebSocket", json.load(gateway.connection.getresponse())["message"])

    def test_a_cancelled_watch_says_so(self):
        (node,) = self.servers.cluster()
        requests = {"create_request": {"key": b64("key"), "watch_id": 7}}, {"cancel_request": {"watch_id": 7}}
        _, last = (it for _, it in zip(range(2), node.gateway().stream("watch", *requests)))
        self.assertEqual((last["watch_id"], last["canceled"]), ("7", True))

    def test_extreme_fields_are_answered(self):
        (node,), rng = self.servers.cluster(), random.Random(1)
        gateway = node.gateway()
        numbers = [0, 1, 2, -1, 5, 2**31 - 1, 2**63 - 1, -(2**63)]
        fields = dict.fromkeys(["key", "range_end", "value"], ("", "AA==", "YQ==", "/w=="))
        fields |= dict.fromkeys(["limit", "revision", "lease", "ID", "TTL", "version", "max_mod_revision"], numbers)
        fields |= dict.fromkeys(["sort_order", "sort_target", "result", "target"], numbers[:6])
        fields |= dict.fromkeys(["count_only", "prev_kv", "ignore_value", "ignore_lease", "keys"], (True, False))

        def message(depth):
            request = {name: rng.choice(fields[name]) for name in ["key", *rng.sample(sorted(fields), 4)]}
            for branch in ("success", "failure") if depth else ():
                kinds = rng.sample(["range", "put", "delete_range", "txn"], 2)
                request[branch] = [{f"request_{kind}": message(depth - 1)} for kind in kinds]
            return request | {"compare": [message(0)] if depth else []}

        paths = "kv/range kv/put kv/txn kv/deleterange kv/compaction lease/grant lease/revoke lease/timetolive"
        for _ in range(1_000):
            try:
                gateway.call(rng.choice([*paths.split(), "maintenance/hashkv"]), **message(rng.randrange(3)))
            except EtcdError as error:
                self.assertNotIn(error.args[0], (13, 14), error)

    def test_a_refused_call_leaves_its_connection_usable(self):
        gateway = self.servers.cluster()[0].gateway()
        gateway.connection.putrequest("POST", "/v3/unknown")
        gateway.connection.putheader("Content-Length", "2")
        gateway.connection.endheaders()
        time.sleep(0.2)
        gateway.connection.send(b"{}")
        self.assertEqual(json.load(gateway.connection.getresponse())["code"], 12)
        self.assertGreater(gateway.put("key"), 0)

    def test_a_full_registry_recovers_by_itself(self):
        (node,) = self.servers.cluster()
        gateway = node.gateway()
        node.run("reg", "limits", "--quota", "1MiB")
        gateway.put("a", "x" * 1_045_000)
        self.refused(8, "database space exceeded", gateway.put, "b", "x" * 10_000)
        self.assertEqual(gateway.call("maintenance/alarm")["alarms"][0]["alarm"], "NOSPACE")
        gateway.put("a", "small")
        gateway.put("b", "x" * 10_000)
        self.assertNotIn("alarms", gateway.call("maintenance/alarm"))

    def test_a_stream_that_is_not_read_loses_nothing_and_delays_no_other(self):
        (node,) = self.servers.cluster()
        gateway = node.gateway()
        slow, quick = gateway.watch(), gateway.watch()
        next(slow), next(quick)
        revisions = [gateway.put("key")]
        for _, event in zip(range(40), events(quick)):
            self.assertEqual(int(event["kv"]["mod_revision"]), revisions[-1])
            revisions.append(gateway.put("key", "x" * 500_000))
        self.assertEqual([int(it["kv"]["mod_revision"]) for _, it in zip(revisions, events(slow))], revisions)

    def test_own_keys_and_leases_are_hidden(self):
        (node,) = self.servers.cluster()
        gateway, lease = node.gateway(), node.json("reg", "lease", "grant", "--ttl", "10m")["lease"]
        eventually(lambda: node.url in node.run("reg", "list", ".quorate/"))
        self.assertNotIn("deleted", gateway.call("kv/deleterange", key=b64("\0"), range_end=b64("\0")))
        self.refused(7, "permission denied", gateway.put, ".quorate/app/web")
        for guess in (lease, lease - (1 << 63)):
            self.refused(5, "lease not found", gateway.call, "lease/revoke", ID=guess)
        self.assertIn(node.url, node.run("reg", "list", ".quorate/"))


class Shutdown(Case):
    def test_a_node_in_no_cluster_stops(self):
        for serves_etcd in (True, False):
            node = self.servers.add(Node, serves_etcd=serves_etcd)
            node.start()
            eventually(lambda node=node: node.run("cluster", "status"))
            node.stop()
            self.assertEqual(node.process.returncode, 0)

    def test_a_node_with_a_watch_stops(self):
        (node,) = self.servers.cluster()
        watch = node.gateway().watch()
        self.assertTrue(next(watch)["created"])
        node.stop()
        self.assertEqual(node.process.returncode, 0)


class Access(Case):
    def test_tokens(self):
        (node,) = self.servers.cluster(is_open=False)
        created = node.run("token", "create", "app", "--prefix", "app/")
        secret = next(word for word in created.split() if word.startswith("qrt_"))
        self.refused(3, "user name is empty", node.gateway().put, "app/key")
        self.refused(3, "quorate token create", node.gateway().put, "app/key")
        self.refused(3, "authentication failed", node.gateway().call, "auth/authenticate", name="app", password="no")
        run("etcdctl", "--endpoints", node.url, "--user", f"app:{secret}", "put", "app/key", "v")
        gateway = node.gateway(node.gateway().call("auth/authenticate", name="app", password=secret)["token"])
        self.refused(7, "permission denied", gateway.put, "other")
        self.refused(7, "permission denied", gateway.items)
        self.refused(7, "permission denied", gateway.call, "kv/txn", compare=[{"key": b64("other")}])
        self.assertIn("permission denied", next(gateway.watch())["cancel_reason"])
        watch = gateway.watch(key=b64("app/"), range_end=b64("app0"))
        self.assertNotIn("canceled", next(watch))
        node.run("token", "revoke", secret.split("_")[1])
        self.refused(16, "invalid auth token", next, watch)

    def test_an_admin_token_enables_users_who_then_log_in(self):
        (node,) = self.servers.cluster(is_open=False)
        etcdctl = ["etcdctl", "--endpoints", node.url, "--user"]
        admin = "admin:" + node.text("token", "create", "admin", "--admin")
        for command in ("user add root:word", "user grant-role root root", "auth enable"):
            run(*etcdctl, admin, *command.split())
        run(*etcdctl, "root:word", "put", "key", "v")
        self.refused(3, "user name is empty", node.gateway().put, "key")
        # As in etcd, so that a client logs in again and resumes the watch.
        self.assertIn("invalid auth token", next(node.gateway("expired").watch())["cancel_reason"])

    def test_a_token_cannot_use_the_lease_of_another_prefix(self):
        (node,) = self.servers.cluster(is_open=False)

        def user(name):
            words = node.run("token", "create", name, "--prefix", f"{name}/").split()
            secret = next(word for word in words if word.startswith("qrt_"))
            return node.gateway(node.gateway().call("auth/authenticate", name=name, password=secret)["token"])

        owner, other = user("owner"), user("other")
        lease = owner.call("lease/grant", TTL=600)["ID"]
        owner.put("owner/key", lease=lease)
        put = {"request_put": {"key": b64("other/key"), "lease": lease}}
        self.refused(7, "permission denied", other.put, "other/key", lease=lease)
        self.refused(7, "permission denied", other.call, "kv/txn", success=[{"request_txn": {"success": [put]}}])
        self.refused(7, "permission denied", other.call, "lock/lock", name=b64("other/lock"), lease=lease)
        self.refused(7, "permission denied", next, other.stream("lease/keepalive", {"ID": lease}))
        self.refused(7, "permission denied", other.call, "lease/revoke", ID=lease)
        owner.call("lease/revoke", ID=lease)

    def test_client_certificates(self):
        root = self.servers.root
        for name, authority in (("ca", None), ("stranger", None), ("client", "ca"), ("server", "ca")):
            certificate(root, name, authority)
        files = ["--etcd-certificate", root / "server.pem", "--etcd-key", root / "server.key"]
        (node,) = self.servers.cluster(is_open=False, flags=[*files, "--etcd-client-ca", root / "ca.pem"])
        put = ["etcdctl", "--endpoints", f"https://127.0.0.1:{node.port}", "--cacert", "ca.pem", "put", "key", "v"]
        run(*put, "--cert", "client.pem", "--key", "client.key", cwd=root)
        run(*put, "--cert", "ca.pem", "--key", "ca.key", cwd=root)
        for flags in ([], ["--cert", "stranger.pem", "--key", "stranger.key"]):
            self.assertRaises(subprocess.CalledProcessError, run, *put, "--command-timeout", "1s", *flags, cwd=root)

        copy = self.servers.add(Node)
        copy.start()
        identity = ["--ca", root / "ca.pem", "--certificate", root / "client.pem", "--key", root / "client.key"]
        copy.run("reg", "import", "--once", "--from", f"etcds://127.0.0.1:{node.port}", *identity)
        self.assertEqual(copy.run("reg", "get", "key"), "v")

    def test_a_key_without_a_certificate_is_refused(self):
        up = ["--data", self.servers.root / "data", "up", "--listen", "127.0.0.1:0", "--http", "off"]
        with self.assertRaises(subprocess.CalledProcessError) as raised:
            run(BINARY, *up, "--etcd", "127.0.0.1:0", "--etcd-client-ca", "ca.pem")
        self.assertIn("etcd_certificate", raised.exception.stderr)


class Commands(Case):
    def test_ranges_and_history(self):
        node = self.servers.cluster(2)[1]

        def keys(*flags):
            *items, end = map(json.loads, node.run("--json", "reg", "range", *flags).splitlines())
            return [it["key"] for it in items], end["count"], end["more"]

        first = [node.json("reg", "put", key, value)["revision"] for key, value in zip(["a/1", "a/2", "b"], "zyx")]
        self.assertEqual(keys("--sort", "value", "--limit", "2"), (["b", "a/2"], 3, True))
        self.assertIn("deleted 2 keys", node.run("reg", "delete-range", "a/"))
        self.assertEqual(keys("--end", "b", "--revision", first[1]), (["a/1", "a/2"], 2, False))
        self.assertEqual(keys("a/", "--start", "a/2", "--revision", first[1]), (["a/2"], 1, False))
        watch = [BINARY, "--data", node.data, "--json", "reg", "watch-range", "a/1", "--from", str(first[1])]
        with subprocess.Popen(watch, stdout=subprocess.PIPE) as watcher:
            change, progress = json.loads(watcher.stdout.readline()), json.loads(watcher.stdout.readline())
            watcher.kill()
        self.assertEqual((change["item"], change["previous"]["value"]), (None, "z"))
        self.assertGreaterEqual(progress["revision"], change["revision"])
        node.run("reg", "compact", first[2])
        with self.assertRaises(subprocess.CalledProcessError) as raised:
            keys("--revision", first[1])
        self.assertEqual(raised.exception.returncode, 8)
        self.assertRaises(subprocess.CalledProcessError, node.run, "reg", "delete-range")

    def test_nested_transactions(self):
        (node,) = self.servers.cluster()
        inner = "if 'absent a' then 'put b 2' then 'get a' else 'delete a'"
        done = node.json("reg", "txn", "--if", "absent a", "--then", "put a 1", "--else", inner)
        self.assertEqual(done["outcomes"], [{"put": {"version": 1}}])
        self.assertIn("conditions failed\n    deleted", node.run("reg", "txn", "--then", inner))
        (nested,) = node.json("reg", "txn", "--then", inner)["outcomes"]
        self.assertEqual(nested, {"txn": {"held": True, "outcomes": [{"put": {"version": 1}}, {"got": None}]}})
        self.fails(2, "swap the branches", node, "reg", "txn", "--then", "if 'value a != 1' then 'get a'")
        self.fails(4, "reserved", node, "reg", "txn", "--then", "if 'absent a' then 'put .quorate/x 1'")

    def test_a_backup_with_large_values_is_restored(self):
        (node,) = self.servers.cluster()
        node.gateway().put("large", "x" * 1_400_000)
        node.run("backup", "create", *BACKUP_KEY, self.servers.root / "backup")
        restored = self.servers.add(Node)
        restored.start()
        restored.run("backup", "restore", *BACKUP_KEY, self.servers.root / "backup")
        self.assertEqual(eventually(restored.gateway().items), node.gateway().items())
