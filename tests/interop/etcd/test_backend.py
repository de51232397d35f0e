"""Nodes whose registry is in etcd: while members fail, with TLS and users, and with bad settings."""

import json
import os
import re
import shutil
import signal
import subprocess
import time

from quorate_harness import BACKUP_KEY, ROOT, TIMEOUT_S, run
from servers import Case, Etcd, Node, b64, certificate, eventually, text


class Backend(Case):
    def node(self, *members, path="", flags=(), scheme="etcd", healthy=True):
        url = f"{scheme}://" + ",".join(f"127.0.0.1:{it.port}" for it in members) + path
        node = self.servers.add(Node, serves_etcd=False, flags=["--registry", url, *flags])
        node.start()
        eventually(lambda: (self.problem(node) is None) == healthy)
        return node

    def problem(self, node):
        return node.json("cluster", "status").get("external", {"problem": "starting"})["problem"]

    def lock(self, node, *flags):
        command = node.command("lock", "jobs", *flags, "--", "sh", "-c", "echo $QUORATE_TOKEN; cat")
        holder = self.enterContext(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        self.addCleanup(holder.kill)
        return holder

    def test_the_guide(self):
        etcd, node = self.servers.etcd(), self.servers.add(Node, serves_etcd=False)
        guide = (ROOT / "docs/guides/etcd-backend.md").read_text()
        setting = re.search(r'^registry = "etcd://\S+"$', guide, re.MULTILINE)[0]
        node.run("id")
        (node.data / "quorate.toml").write_text(re.sub("//[^/]+", f"//127.0.0.1:{etcd.port}", setting))
        node.start()
        eventually(lambda: self.problem(node) is None)
        etcd.gateway().put("/quorate", "a neighbour")
        etcd.gateway().put("/quorate0", "another")
        node.run("reg", "put", "colour", "green")
        self.assertIn("registry", node.run("doctor"))
        self.assertGreater(int(node.run("lock", "jobs", "--", "sh", "-c", "echo $QUORATE_TOKEN")), 0)
        stored = {text(it["key"]): text(it.get("value", "")) for it in etcd.gateway().items()}
        self.assertEqual(stored["/quorate/keys/colour"], "green")
        self.assertEqual([json.loads(it)["key"] for it in node.run("--json", "reg", "list").splitlines()], ["colour"])
        for command in ("cluster init", "reg range a", "reg compact 1"):
            self.fails(4, "registry is in etcd", node, *command.split())

        # A backup moves the keys to a cluster of Quorate's own.
        node.run("backup", "create", *BACKUP_KEY, self.servers.root / "backup")
        self.fails(4, "without the setting", node, "backup", "restore", *BACKUP_KEY, self.servers.root / "backup")
        own = self.servers.add(Node, serves_etcd=False)
        own.start()
        own.run("backup", "restore", *BACKUP_KEY, self.servers.root / "backup")
        self.assertEqual(own.run("reg", "get", "colour"), "green")

    def test_a_holder_keeps_its_lock_while_members_fail(self):
        members = [self.servers.add(Etcd) for _ in range(3)]
        for member in members:
            member.start(members=members)
        ada, ben = self.node(*members), self.node(*members)
        holder = self.lock(ada, "--ttl", "10s")
        token = int(holder.stdout.readline())
        waiter = self.lock(ben, "--ttl", "10s", "--wait", "5m")
        for turn in range(4):
            used = ada.json("cluster", "status")["external"]["member"]
            victim = next(it for it in members if it.url.endswith(used))
            victim.process.send_signal(signal.SIGSTOP if turn % 2 else signal.SIGKILL)
            written = ada.json("reg", "put", "turn", turn, "--fence", f"jobs:{token}", "--timeout", "30s")
            self.assertEqual(written["version"], turn + 1)
            victim.kill()
            victim.start(members=members)
            eventually(lambda victim=victim: victim.gateway().items())
        self.assertIsNone(holder.poll())

        # Without a quorum the holder stops, and local reads continue.
        for member in members[1:]:
            member.kill()
        self.assertEqual(holder.wait(TIMEOUT_S), 9)
        self.assertEqual(ben.run("reg", "get", "turn", "--local"), "3")
        self.fails(5, "etcd cannot be used", ben, "reg", "get", "turn", "--timeout", "200ms")
        self.assertIn("etcd cannot be used", ben.run("status"))
        for member in members[1:]:
            member.start(members=members)
        self.assertGreater(int(waiter.stdout.readline()), token)

    def test_a_holder_that_ignores_a_request_to_step_down_is_evicted(self):
        etcd = self.servers.etcd()
        ada, ben = self.node(etcd), self.node(etcd)
        holder = self.lock(ada, "--ttl", "3s")
        token = int(holder.stdout.readline())
        waiter = self.lock(ben)
        eventually(lambda: any("/queues/" in text(it["key"]) for it in etcd.gateway().items()))
        lease = ada.json("wait-leader", "jobs")["lease"]
        holder.send_signal(signal.SIGSTOP)
        started = time.monotonic()
        with subprocess.Popen(ben.command("stepdown", "jobs"), stdout=subprocess.DEVNULL) as request:
            eventually(lambda: ada.run("reg", "lease", "keep-alive", lease) and request.poll() is not None)
        self.assertEqual(request.returncode, 0)
        self.assertGreater(time.monotonic() - started, 3)
        self.assertGreater(int(waiter.stdout.readline()), token)
        self.fails(11, "stale", ada, "reg", "put", "k", "v", "--fence", f"jobs:{token}")

    def test_a_node_reloads_after_a_compaction_and_refuses_a_rollback(self):
        etcd = self.servers.etcd()
        node, gateway = self.node(etcd), etcd.gateway()
        node.process.send_signal(signal.SIGSTOP)
        etcd.stop()
        etcd.start()
        eventually(gateway.items)
        revisions = [gateway.put(f"/quorate/keys/{number:03}", "v") for number in range(300)]
        gateway.call("kv/compaction", revision=revisions[-1])
        node.process.send_signal(signal.SIGCONT)
        eventually(lambda: len(node.run("--json", "reg", "list", "--local").splitlines()) == 300)
        eventually(lambda: int((node.data / "etcd-revision").read_text()) >= revisions[-1])

        etcd.kill()
        etcd.data = etcd.data.with_name("empty")
        etcd.start()
        for _ in range(2):
            eventually(lambda: "went back" in (self.problem(node) or ""))
            self.fails(5, "", node, "lock", "jobs", "--wait", "0s", "--", "true")
            node.restart(signal.SIGKILL)
        self.assertEqual(etcd.gateway().items(), [])

    def test_an_idle_watch_outlasts_a_compaction(self):
        etcd = self.servers.etcd()
        node, gateway = self.node(etcd), etcd.gateway()
        watch = node.command("--json", "reg", "watch", "key")
        watcher = self.enterContext(subprocess.Popen(watch, stdout=subprocess.PIPE))
        self.addCleanup(watcher.kill)
        watcher.stdout.readline()
        revision = [gateway.put("another program's") for _ in range(5)][-1]
        eventually(lambda: node.json("cluster", "status")["revision"] > revision)
        gateway.call("kv/compaction", revision=revision)
        etcd.stop()
        etcd.start()
        eventually(lambda: node.run("reg", "put", "key", "value"))
        self.assertEqual(json.loads(watcher.stdout.readline())["value"], "value")

    def test_unattended_joining_with_credentials_that_are_not_needed_yet(self):
        etcd, nodes = self.servers.etcd(), [self.servers.add(Node, serves_etcd=False) for _ in range(3)]
        secret, hosts = self.servers.root / "secret", ",".join(f"127.0.0.1:{it.peer_port}" for it in nodes)
        secret.write_text("0123456789abcdef" * 4)
        for node in nodes:
            node.flags = ["--registry", etcd.url, "--bootstrap", "3", "--join", hosts, "--secret-file", secret]
            node.flags += ["--registry-user", "app", "--registry-password-file", secret]
            node.start()
        for node in nodes:
            eventually(lambda node=node: node.run("reg", "put", "key", "value"))
            eventually(lambda node=node: len(node.json("status")["members"]) == 3)

    def test_an_application_runs(self):
        node, file = self.node(self.servers.etcd(), flags=["--apps"]), self.servers.root / "web.toml"
        file.write_text('name = "web"\nrun = ["sleep", "600"]\n')
        node.run("app", "apply", file)
        eventually(lambda: "ready" in node.run("--json", "app", "status", "web"))
        node.stop()

    def test_other_users_of_etcd_are_left_alone(self):
        etcd = self.servers.etcd()
        ada, ben = self.node(etcd, path="/a"), self.node(etcd, path="/a2/")
        self.lock(ada).stdout.readline()
        ben.run("lock", "jobs", "--wait", "0s", "--", "true")
        for lease in (etcd.gateway().call("lease/grant", TTL=600)["ID"], ada.json("wait-leader", "jobs")["lease"]):
            self.fails(3, "no such lease", ben, "reg", "lease", "revoke", lease)
        etcd.gateway().put("/b/cluster", "another program's")
        stranger = self.node(etcd, path="/b", healthy=False)
        eventually(lambda: "another program" in self.problem(stranger))

    def test_tls_and_a_user_with_only_its_prefix(self):
        root, etcd = self.servers.root, self.servers.add(Etcd)
        certificate(root, "ca")
        certificate(root, "server", "ca")
        certificate(root, "client", "ca")
        etcd.url = etcd.url.replace("http", "https")
        files = [f"--cert-file={root}/server.pem", f"--key-file={root}/server.key", f"--trusted-ca-file={root}/ca.pem"]
        etcd.start(*files, "--client-cert-auth", "--bcrypt-cost=4", "--auth-token-ttl=1")
        etcdctl = ["etcdctl", "--endpoints", etcd.url, "--cacert=ca.pem", "--cert=client.pem", "--key=client.key"]
        steps = "user add root:r; user add app:secret; role add app; user grant-role app app; role add root"
        steps += "; user grant-role root root; role grant-permission app --prefix readwrite /quorate/; auth enable"
        for step in steps.split(";"):
            eventually(lambda step=step: run(*etcdctl, *step.split(), cwd=root))
        (root / "right").write_text("secret\r\n")
        (root / "wrong").write_text("guess")
        flags = [f"--registry-ca={root}/ca.pem", f"--registry-certificate={root}/client.pem"]
        flags += [f"--registry-key={root}/client.key", "--registry-user=app", "--registry-password-file"]
        node = self.node(etcd, scheme="etcds", flags=[*flags, root / "right"])
        node.run("lock", "jobs", "--", "true")
        (root / "right").write_text("rotated")
        run(*etcdctl, "--user=root:r", "user", "passwd", "app", "--interactive=false", input="rotated\n", cwd=root)
        node.run("reg", "put", "key", "value")
        refused = self.node(etcd, scheme="etcds", flags=[*flags, root / "wrong"], healthy=False)
        eventually(lambda: "authentication failed" in self.problem(refused))
        untrusting = self.node(etcd, scheme="etcds", healthy=False)
        eventually(lambda: "certificate" in self.problem(untrusting))

    def test_bad_settings(self):
        (node,) = self.servers.cluster(serves_etcd=False)
        node.kill()
        up = ["up", "--listen", "127.0.0.1:0", "--http", "off"]
        url = f"etcd://127.0.0.1:{self.servers.add(Etcd).port}"
        for message, flags in {
            "in the Quorate cluster": ["--registry", url],
            "expected etcd://": ["--registry", "127.0.0.1:port"],
            "password": ["--registry", "etcd://user:secret@127.0.0.1"],
            "cannot serve etcd clients": ["--registry", url, "--etcd", "127.0.0.1:0"],
            "missing.pem": ["--registry", url, "--registry-ca", "missing.pem"],
            "together": ["--registry", url, "--registry-user", "app"],
        }.items():
            self.fails(2, message, node, *up, *flags)

    def test_a_copied_directory_is_refused_until_it_is_trusted(self):
        node = self.node(self.servers.etcd())
        node.run("cluster", "remove", node.run("id").strip())
        eventually(lambda: node.json("cluster", "status")["members"])
        node.kill()
        node.data = shutil.copytree(node.data, self.servers.root / "copy", ignore=shutil.ignore_patterns("*.sock"))
        self.fails(4, "--trust-disk", node, "up", "--listen", "127.0.0.1:0", "--http", "off", *node.flags)
        node.run("doctor", "--trust-disk")
        node.start()
        eventually(lambda: node.run("reg", "put", "key", "value"))

    def test_a_full_etcd_is_reported_and_recovers(self):
        etcd = self.servers.add(Etcd)
        etcd.start("--quota-backend-bytes=200000")
        node, gateway = self.node(etcd), etcd.gateway()
        node.run("reg", "put", "key", "kept")
        self.refused(8, "space exceeded", gateway.put, "large", "x" * 300_000)
        self.fails(4, "disarm its alarm", node, "reg", "put", "key", "refused")
        self.assertIn("full", self.problem(node))
        self.assertEqual(node.run("reg", "get", "key"), "kept")
        run("etcdctl", "--endpoints", etcd.url, "alarm", "disarm")
        eventually(lambda: node.run("reg", "put", "key", "accepted"))
        self.assertEqual(gateway.call("kv/range", key=b64("/quorate/keys/key"))["kvs"][0]["version"], "2")


class ProcessTests(Case):
    """Runs the binary's own tests of locks, services and applications, with every registry in etcd."""

    MODULES = "apps:: apps_http:: cluster:: databases:: registry_http:: rings:: services:: zones::"
    # These test the members, the quorum or the journal of a Quorate cluster, or a node outside any cluster.
    SKIPPED = """
        leadership_is_transferred commands_explain_a_lost_quorum cluster_commands_explain a_copied_directory
        a_node_that_leaves_the_cluster a_primary_zone_without_a_quorum
    """

    def test_locks_and_applications(self):
        environment = os.environ | {"QUORATE_TEST_ETCD": f"127.0.0.1:{self.servers.etcd().port}"}
        filters = self.MODULES.split() + [f"--skip={name}" for name in self.SKIPPED.split()]
        subprocess.run(["cargo", "test", "--test", "processes", "--", *filters], env=environment, cwd=ROOT, check=True)
