"""Nodes that are started with etcd's flags, and administered with etcdctl."""

import json
import os
import shutil
import socket
import subprocess
import urllib.request

from quorate_harness import TIMEOUT_S, free_port, run
from quorate_harness.process import attempt
from servers import BINARY, Case, Member, b64, certificate, etcdctl, eventually, serving


def listed(member):
    members = json.loads(etcdctl(member, "member", "list", "-w", "json"))["members"]
    return {it.get("name", ""): it for it in members}


def hex_id(entry):
    return f"{entry['ID']:x}"


class CommandLine(Case):
    def refusal(self, *flags, **options):
        done = attempt(BINARY, "etcd", f"--data-dir={self.servers.root}/refused", *flags, **options)
        self.assertNotEqual(done.returncode, 0)
        self.assertFalse((self.servers.root / "refused").exists(), "a refusal changes nothing")
        return done.stderr.decode()

    def test_a_flag_that_changes_safety_is_refused_by_name(self):
        for flag in ["--force-new-cluster", "--discovery-srv=example.org", "--auto-tls", "--peer-crl-file=x", "--tyop"]:
            self.assertIn(flag.split("=")[0], self.refusal(flag))
        self.assertIn("--enable-v2", self.refusal(env=os.environ | {"ETCD_ENABLE_V2": "true"}))
        self.assertIn("--trusted-ca-file", self.refusal("--client-cert-auth", "--listen-client-urls=https://[::1]:0"))
        self.assertIn("no URL to listen on has https", self.refusal("--cert-file=server.pem"))
        self.assertIn("has no entry for --name", self.refusal("--initial-cluster=other=http://localhost:2380"))

    def test_a_snapshot_is_not_ignored_beside_a_configuration_file(self):
        root = self.servers.root
        member = self.servers.add(Member)
        urls = f"listen-client-urls: {member.url}\nlisten-peer-urls: {member.peer_url}"
        (root / "etcd.yml").write_text(f"data-dir: {member.data}\n{urls}\n")
        self.assertIn(
            "absent.db", self.refusal(f"--config-file={root}/etcd.yml", f"--initial-snapshot={root}/absent.db")
        )

    def test_the_parent_of_a_data_directory_of_etcd_is_refused(self):
        member = self.servers.add(Member)
        (member.data / "default/member/wal").mkdir(parents=True)
        self.assertNotEqual(member.start().exit_code(), 0)
        self.assertIn("--initial-snapshot", member.log.read_text())

    def test_a_service_user_on_a_volume_of_root(self):
        self.need(os.geteuid() == 0, "a service user, which needs root")
        self.servers.root.chmod(0o755)
        member = self.servers.add(Member)
        binary = shutil.copy(BINARY, self.servers.root / "quorate")
        flags = [f"--data-dir={member.data}", f"--listen-client-urls={member.url}"]
        flags += [f"--{kind}-peer-urls={member.peer_url}" for kind in ("listen", "initial-advertise")]
        (member.data / "member/wal").mkdir(parents=True)
        (member.data / "member").chmod(0o700)
        member.data.chmod(0o777)
        self.assertIn(b"a data directory of etcd", attempt(binary, "etcd", *flags, user="nobody").stderr)
        shutil.rmtree(member.data / "member")
        serving(member.spawn(binary, "etcd", *flags, user="nobody"))

    def test_variables_as_in_a_unit_and_a_notification_once_the_cluster_serves(self):
        members = [self.servers.add(Member) for _ in range(2)]
        manager = self.enterContext(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        manager.bind(str(self.servers.root / "notify"))
        first = members[0]
        variables = {
            "ETCD_NAME": first.data.name,
            "ETCD_DATA_DIR": str(first.data),
            "ETCD_LISTEN_CLIENT_URLS": first.url,
            "ETCD_ADVERTISE_CLIENT_URLS": first.url,
            "ETCD_LISTEN_PEER_URLS": first.peer_url,
            "ETCD_INITIAL_ADVERTISE_PEER_URLS": first.peer_url,
            "ETCD_INITIAL_CLUSTER": ",".join(f"{it.data.name}={it.peer_url}" for it in members),
            "ETCD_SNAPSHOT_COUNT": "10000",
            "NOTIFY_SOCKET": manager.getsockname(),
        }
        first.spawn(first.binary, env=os.environ | variables)
        eventually(lambda: "waiting for all hosts of --initial-cluster" in first.log.read_text())
        manager.settimeout(0)
        with self.assertRaises(BlockingIOError):
            while b"READY" not in manager.recv(1000):
                pass
        members[1].start(members=members)
        manager.settimeout(TIMEOUT_S)
        while b"READY=1" not in manager.recv(1000):
            pass
        first.gateway().put("a", "1")
        self.assertEqual(first.log.read_text().count("--snapshot-count"), 1)

    def test_a_yaml_file_with_limits_and_two_client_urls(self):
        member = self.servers.add(Member)
        second = f"http://127.0.0.1:{free_port()}"
        settings = f"""\ufeffname: from-file
            data-dir: {member.data}
            wal-dir:
            listen-client-urls: {member.url},{second}
            listen-peer-urls: {member.peer_url}
            initial-advertise-peer-urls: {member.peer_url}
            enable-pprof: no
            max-txn-ops: 2
            max-request-bytes: 1000
            quota-backend-bytes: 5_000_000
            auto-compaction-retention: "1"
            experimental-watch-progress-notify-interval: 5000000000
            log-outputs: [stderr]"""
        file = self.servers.root / "etcd.yml"
        file.write_text("\r\n".join(line.strip() for line in settings.splitlines()))
        member.spawn(member.binary, "--config-file", file)
        serving(member)
        self.assertIn("from-file", run("etcdctl", "--endpoints", second, "member", "list"))
        gateway = member.gateway()
        self.refused(3, "request is too large", gateway.put, "a", "x" * 1000)
        self.refused(3, "too many operations", gateway.call, "kv/txn", compare=[{"key": b64("a")}] * 3)
        eventually(lambda: "etcd_server_quota_backend_bytes 5000000" in member.get("/metrics")[1])
        for option, flag in (("--quota=10MB", b"--quota-backend-bytes"), ("--history-age=2h", b"--auto-compaction")):
            self.assertIn(flag, attempt(BINARY, "--data", member.data, "reg", "limits", option).stderr)

    def test_one_port_can_have_both_schemes(self):
        root = self.servers.root
        certificate(root, "ca")
        certificate(root, "server", "ca")
        member = self.servers.add(Member)
        secure = member.url.replace("http", "https")
        files = [f"--cert-file={root}/server.pem", f"--key-file={root}/server.key"]
        serving(member.start(f"--listen-client-urls={member.url},{secure}", *files))
        run("etcdctl", "--endpoints", secure, "--cacert", root / "ca.pem", "put", "a", "1")
        self.assertEqual(etcdctl(member, "get", "a"), "a\n1\n")

    def test_only_the_named_origins_may_use_the_gateway(self):
        origin = "https://ui.example"
        member = self.servers.add(Member).start("--cors", origin)
        serving(member)
        gateway = member.gateway()
        gateway.headers["Origin"] = "https://other.example"
        self.refused(7, "--cors", gateway.put, "a", "1")
        gateway.headers["Origin"] = origin
        gateway.put("a", "1")
        for path, headers in (("/v3/kv/put", {"Origin": origin}), ("/health", {})):
            request = urllib.request.Request(member.url + path, headers=headers, method="OPTIONS")
            with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
                self.assertEqual(response.headers["Access-Control-Allow-Origin"], headers.get("Origin"))

    def test_a_few_revisions_are_compacted_too(self):
        member = self.servers.add(Member).start("--auto-compaction-mode=revision", "--auto-compaction-retention=5")
        serving(member)
        gateway = member.gateway()
        revisions = [gateway.put("a", "x" * 1_000_000) for _ in range(25)]
        read = ["etcdctl", "--endpoints", member.url, "get", "a", "--keys-only", "--rev"]
        eventually(lambda: b"compacted" in attempt(*read, revisions[0]).stderr, 60 + TIMEOUT_S)
        run(*read, revisions[-3])

    def test_a_retention_of_zero_keeps_everything_and_is_the_default(self) -> None:
        member = self.servers.add(Member)

        def check(age: str, *flags: str) -> None:
            serving(member.start(*flags))
            eventually(lambda: f"kept for {age}" in run(BINARY, "--data", member.data, "reg", "limits"))
            member.stop()

        check("3650 days", "--auto-compaction-retention=0")
        check("2 h", "--auto-compaction-retention=2")
        check("3650 days")

    def test_the_log_level_and_the_interval_of_progress_reports_apply(self):
        member = self.servers.add(Member)
        serving(member.start("--log-level=warn", "--experimental-watch-progress-notify-interval=100ms"))
        watch = json.dumps({"create_request": {"key": b64("a"), "progress_notify": True}})
        responses = attempt("curl", "-sN", "--max-time", 4, "-d", watch, f"{member.url}/v3/watch").stdout
        self.assertGreater(len(responses.splitlines()), 2)
        self.assertNotIn("INFO", member.log.read_text())

    def test_a_member_restarts_on_a_volume_that_was_opened_to_its_group(self):
        (member,) = self.servers.members(1)
        member.stop()
        run("chmod", "-R", "g+rwX", member.data)
        self.assertNotEqual(member.start().exit_code(), 0)
        run("chmod", "g+s", member.data)
        serving(member.start())
        self.assertEqual((member.data / "identity.key").stat().st_mode & 0o777, 0o600)

    def test_etcds_own_data_directory_is_left_alone(self):
        etcd = self.servers.etcd()
        etcd.stop()
        before = {path: path.stat().st_mtime_ns for path in etcd.data.rglob("*")}
        for command in (["etcd", "--data-dir", etcd.data], ["--data", etcd.data, "up"], ["--data", etcd.data, "id"]):
            done = attempt(BINARY, *command)
            self.assertEqual(done.returncode, 4)
            self.assertIn(b"--initial-snapshot", done.stderr)
        self.assertEqual({path: path.stat().st_mtime_ns for path in etcd.data.rglob("*")}, before)


class Membership(Case):
    def test_a_cluster_grows_restarts_and_shrinks(self):
        members = self.servers.members(3)
        members[0].gateway().put("a", "1")
        fourth = self.servers.add(Member)
        etcdctl(members[1], "member", "add", "any", "--learner", "--peer-urls", fourth.peer_url)
        added = listed(members[1])[""]
        self.refused(9, "in sync with leader", members[1].gateway().call, "cluster/member/promote", ID=added["ID"])
        self.refused(9, "already exists", members[0].gateway().call, "cluster/member/add", peerURLs=[fourth.peer_url])
        members.append(fourth.start("--initial-cluster-state=existing", members=[*members, fourth]))
        serving(fourth)
        self.assertEqual(fourth.get("/readyz/non_learner")[0], 503)
        eventually(lambda: etcdctl(members[2], "member", "promote", hex_id(added)))
        ids = {name: entry["ID"] for name, entry in listed(members[2]).items()}
        self.assertEqual((set(ids), ids[fourth.data.name]), ({it.data.name for it in members}, added["ID"]))
        for member in members:
            member.stop()
            serving(member.start(members=members))
            header = member.gateway().call("maintenance/status")["header"]
            self.assertEqual(int(header["member_id"]), ids[member.data.name])
        # Each removes itself, so the founder and the leader are among them.
        while len(members) > 1:
            leaving = members.pop(0)
            etcdctl(leaving, "member", "remove", f"{ids[leaving.data.name]:x}")
            self.assertEqual(leaving.exit_code(), 0)
            self.assertEqual(set(listed(members[0])), {it.data.name for it in members})
        self.assertEqual(etcdctl(fourth, "get", "a"), "a\n1\n")
        self.refused(9, "not enough started", fourth.gateway().call, "cluster/member/remove", ID=added["ID"])
        fourth.gateway().put("b", "2")
        self.assertEqual(leaving.start(members=[leaving, fourth]).exit_code(), 4)

    def test_a_member_joins_while_another_has_not_started(self):
        (first,) = self.servers.members(1)
        absent, joiner = self.servers.add(Member), self.servers.add(Member)
        for member in (absent, joiner):
            etcdctl(first, "member", "add", member.data.name, "--learner", "--peer-urls", member.peer_url)
        cluster = f"{first.data.name}={first.peer_url},={absent.peer_url},{joiner.data.name}={joiner.peer_url}"
        serving(joiner.start("--initial-cluster-state=existing", f"--initial-cluster={cluster}"))

    def test_a_member_that_was_added_by_name_joins_by_address(self):
        (first,) = self.servers.members(1)
        joiner = self.servers.add(Member)
        etcdctl(first, "member", "add", "any", "--peer-urls", joiner.peer_url.replace("127.0.0.1", "localhost"))
        serving(joiner.start("--initial-cluster-state=existing", members=[first, joiner]))
        self.assertEqual(set(listed(joiner)), {first.data.name, joiner.data.name})

    def test_the_initial_cluster_may_have_host_names_and_another_order(self):
        members = [self.servers.add(Member), self.servers.add(Member)]
        ports = [(free_port(), free_port()) for _ in members]
        entries = (
            f"{it.data.name}=http://localhost:{port}"
            for it, own in zip(members, ports, strict=True)
            for port in own[::-1]
        )
        cluster = ",".join(entries)
        for member, own in zip(members, ports, strict=True):
            member.peer_url = ",".join(f"http://127.0.0.1:{port}" for port in own)
            member.start(f"--initial-cluster={cluster}")
        serving(*members)

    def test_a_member_keeps_its_peer_url_without_the_initial_flags(self):
        first, second = self.servers.members(2)
        second.stop()
        listen = [f"--listen-client-urls={second.url}", f"--listen-peer-urls={second.peer_url}"]
        serving(second.spawn(second.binary, f"--name={second.data.name}", f"--data-dir={second.data}", *listen))
        self.assertEqual(listed(second)[second.data.name]["peerURLs"], [second.peer_url])
        first.stop()
        serving(first.start(members=[first, second]))

    def test_members_with_other_tokens_found_no_cluster(self):
        members = [self.servers.add(Member) for _ in range(2)]
        for member, token in zip(members, ["production", "staging"], strict=True):
            member.start(f"--initial-cluster-token={token}", members=members)
        eventually(lambda: all("another --initial-cluster-token" in it.log.read_text() for it in members))

    def test_a_member_that_was_removed_while_it_was_stopped_exits(self):
        members = self.servers.members(3)
        # Only the founder can remove the first from the mesh, and nobody the second.
        founder, first, other = sorted(members, key=lambda it: it.peer_url)
        for removed in (first, founder):
            member = hex_id(listed(other)[removed.data.name])
            removed.stop()
            eventually(lambda member=member: etcdctl(other, "member", "remove", member))
            self.assertEqual(removed.start(members=members).exit_code(), 4)
            shutil.rmtree(removed.data)
            etcdctl(other, "member", "add", removed.data.name, "--peer-urls", removed.peer_url)
            serving(removed.start("--initial-cluster-state=existing", members=members))

    def test_a_member_that_lost_its_disk_is_replaced(self):
        members = self.servers.members(3)
        members[0].gateway().put("a", "1")
        for lost, other in zip(members, members[1:] + members[:1], strict=True):
            lost.kill()
            shutil.rmtree(lost.data)
            lost.start(members=members)
            eventually(lambda lost=lost: "has started before" in lost.log.read_text())
            lost.kill()
            etcdctl(other, "member", "remove", hex_id(listed(other)[lost.data.name]))
            etcdctl(other, "member", "add", lost.data.name, "--peer-urls", lost.peer_url)
            serving(lost.start("--initial-cluster-state=existing", members=members))
            self.assertEqual(etcdctl(lost, "get", "a"), "a\n1\n")
            eventually(lambda lost=lost: lost.get("/readyz")[0] == 200)
        self.assertEqual(set(listed(members[0])), {it.data.name for it in members})

    def test_a_member_that_a_recovery_has_dropped_fails_its_checks_and_founds_nothing(self):
        first, lost = members = self.servers.members(2)
        learner = self.servers.add(Member)
        etcdctl(first, "member", "add", learner.data.name, "--learner", "--peer-urls", learner.peer_url)
        serving(learner.start("--initial-cluster-state=existing", members=[*members, learner]))
        lost.kill()
        eventually(lambda: run(BINARY, "--data", first.data, "cluster", "recover", "--without", lost.data.name))
        eventually(lambda: b"no longer in a cluster" in attempt(BINARY, "--data", learner.data, "doctor").stdout)
        self.assertIn(b"first start", attempt(BINARY, "--data", learner.data, "cluster", "init").stderr)

    def test_the_probes_fail_while_the_disk_hangs(self):
        self.need(os.geteuid() == 0 and shutil.which("strace"), "a hung disk, which needs root and strace")
        (member,) = self.servers.members(1)
        delay = ["-e", "trace=fdatasync,fsync", "-e", "inject=fdatasync,fsync:delay_enter=600s"]
        tracer = self.enterContext(subprocess.Popen(["strace", "-qfo/dev/null", f"-p{member.process.pid}", *delay]))
        self.addCleanup(tracer.kill)
        eventually(lambda: attempt("etcdctl", "--endpoints", member.url, "put", "a", "1").returncode)
        self.assertEqual([member.get(path)[0] for path in ("/readyz", "/health")], [503, 503])
        self.assertRaises(subprocess.CalledProcessError, etcdctl, member, "endpoint", "health")

    def test_members_that_all_move_find_each_other_at_the_updated_urls(self):
        members = self.servers.members(3)
        eventually(lambda: "" not in listed(members[0]))
        urls = [f"http://127.0.0.1:{free_port()}" for _ in members]
        for member, url in zip(members, urls, strict=True):
            etcdctl(member, "member", "update", hex_id(listed(member)[member.data.name]), "--peer-urls", url)
        for member in members:
            member.kill()
        for member, url in zip(members, urls, strict=True):
            member.start(f"--listen-peer-urls={url}", f"--initial-advertise-peer-urls={url}", members=members)
        serving(*members)

    def test_a_founder_that_lost_its_disk_founds_no_second_cluster(self):
        (first,) = self.servers.members(1)
        second = self.servers.add(Member)
        etcdctl(first, "member", "add", second.data.name, "--peer-urls", second.peer_url)
        series = f'sent_failures_total{{To="{hex_id(listed(first)[""])}"}}'
        eventually(lambda: series in first.get("/metrics")[1])
        eventually(lambda: b"has not started" in attempt(BINARY, "--data", first.data, "doctor").stdout)
        second.start()
        eventually(lambda: "second cluster" in second.log.read_text())
        second.kill()
        shutil.rmtree(second.data)
        serving(second.start("--initial-cluster-state=existing", members=[first, second]))
        first.kill()
        shutil.rmtree(first.data)
        first.start()
        # If the objection is late, as on a busy machine, the member has founded a cluster, and warns.
        eventually(lambda: "a running cluster has a member at this node's address" in first.log.read_text())

    def test_a_peer_needs_an_invitation_and_a_certificate_of_the_authority(self):
        root = self.servers.root
        for name, authority in [("ca", None), ("other-ca", None), ("peer", "ca"), ("stranger", "other-ca")]:
            certificate(root, name, authority)

        def tls(name, authority="ca"):
            files = {"cert": f"{name}.pem", "key": f"{name}.key", "trusted-ca": f"{authority}.pem"}
            return [f"--peer-{kind}-file={root / file}" for kind, file in files.items()]

        def join(advice, *flags):
            second.start("--initial-cluster-state=existing", *flags, members=[first, second])
            eventually(lambda: advice in second.log.read_text())
            second.kill()
            self.assertNotIn(second.data.name, listed(first))

        (first,) = self.servers.members(1, "--peer-client-cert-auth", *tls("peer"))
        second = self.servers.add(Member)
        join("expects no such member", *tls("peer"))
        etcdctl(first, "member", "add", "any", "--peer-urls", second.peer_url)
        join("has no peer certificate")
        (root / "both.pem").write_text((root / "ca.pem").read_text() + (root / "other-ca.pem").read_text())
        join("UnknownIssuer", *tls("stranger", "both"))
        serving(second.start("--initial-cluster-state=existing", *tls("peer"), members=[first, second]))

    def test_a_revoked_certificate_and_an_old_protocol_are_refused(self):
        root = self.servers.root
        for name, authority in [("ca", None), ("server", "ca"), ("good", "ca"), ("revoked", "ca"), ("later", "ca")]:
            certificate(root, name, authority)
        (root / "index").touch()
        (root / "number").write_text("01\n")
        version_1 = "[ca]\ndefault_ca=own\n[own]\ndatabase=index\ndefault_md=sha256\n"
        (root / "ca.conf").write_text(version_1 + "crlnumber=number")
        ca = ["openssl", "ca", "-config", "ca.conf", "-cert", "ca.pem", "-keyfile", "ca.key"]
        run(*ca, "-revoke", "revoked.pem", cwd=root)
        run(*ca, "-gencrl", "-crldays", 1, "-out", "crl.pem", cwd=root)
        member = self.servers.add(Member)
        member.url = member.url.replace("http", "https")
        files = {"cert": "server.pem", "key": "server.key", "trusted-ca": "ca.pem", "client-crl": "crl.pem"}
        member.start("--tls-min-version=TLS1.3", *(f"--{kind}-file={root / file}" for kind, file in files.items()))

        def curl(name, *flags):
            identity = ["--cacert", "ca.pem", "--cert", f"{name}.pem", "--key", f"{name}.key"]
            return run("curl", "-fsS", *identity, *flags, f"{member.url}/health", cwd=root)

        eventually(lambda: curl("good"))
        self.assertRaises(subprocess.CalledProcessError, curl, "revoked")
        self.assertRaises(subprocess.CalledProcessError, curl, "good", "--tls-max", "1.2")

        curl("later")
        (root / "ca.conf").write_text(version_1)
        run(*ca, "-revoke", "later.pem", cwd=root)
        written_ns = (root / "crl.pem").stat().st_mtime_ns
        run(*ca, "-gencrl", "-crldays", 1, "-out", "new.pem", cwd=root)
        os.utime(root / "new.pem", ns=(written_ns, written_ns))
        (root / "new.pem").replace(root / "crl.pem")
        self.assertRaises(subprocess.CalledProcessError, curl, "later")
        curl("good")

        intact = (root / "crl.pem").read_text()
        (root / "crl.pem").write_text(intact[:200])
        self.assertRaises(subprocess.CalledProcessError, curl, "good")
        self.assertIn(b"refuses new connections", attempt(BINARY, "--data", member.data, "doctor").stdout)
        (root / "crl.pem").write_text(intact)
        curl("good")
        self.assertNotIn(b"refuses new connections", attempt(BINARY, "--data", member.data, "doctor").stdout)

    def test_the_gateway_can_be_turned_off(self):
        member = self.servers.add(Member)
        member.start("--enable-grpc-gateway=false", members=[member])
        eventually(lambda: etcdctl(member, "put", "a", "1"))
        self.refused(5, "--enable-grpc-gateway", member.gateway().put, "a")
        self.assertEqual(member.get("/health")[0], 200)

    def test_the_log_goes_to_the_named_files(self):
        file = self.servers.root / "etcd.log"
        file.write_text("earlier\n")
        (member,) = self.servers.members(1, f"--log-outputs=stderr,{file}")
        eventually(lambda: all("ready to serve client requests" in it.read_text() for it in (file, member.log)))
        self.assertTrue(file.read_text().startswith("earlier\n"))
        member.stop()
        with socket.create_server(("127.0.0.1", member.port)):
            self.assertEqual(member.start(f"--log-outputs=file://{file}").exit_code(), 7)
        self.assertIn("cannot listen for etcd clients", file.read_text())
        self.assertEqual(member.start(f"--log-outputs={file}/below").exit_code(), 2)
