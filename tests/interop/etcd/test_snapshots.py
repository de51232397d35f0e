"""Data goes from etcd to Quorate and back by snapshots. `MEGABYTES` sets its size."""

import hashlib
import json
import os
import random
import time

from quorate_harness import run
from quorate_harness.process import attempt
from servers import BINARY, Case, Etcd, Member, Node, b64, etcdctl, eventually, serving
from test_users import enable, log_in

MEGABYTES = int(os.environ.get("MEGABYTES", "8"))
PATIENCE_S = 60 + MEGABYTES


def fill(gateway):
    """Writes objects of Kubernetes' sizes, some twice, some deleted, and some with leases."""
    dice = random.Random(1)
    leases = [gateway.call("lease/grant", TTL=3600 + number)["ID"] for number in range(300)]
    for batch in range(4 * MEGABYTES):
        puts = []
        for number in range(64):
            value = dice.randbytes(dice.choice([0, 300, 3000, 5000, 12000]))
            put = {"key": b64(f"/registry/pods/{number}/{batch}"), "value": b64(value)}
            puts.append({"request_put": put | ({"lease": dice.choice(leases[1:])} if number % 8 == 0 else {})})
        gateway.call("kv/txn", success=puts)
        gateway.put(f"/registry/pods/1/{dice.randrange(batch + 1)}", "again")
        gateway.call("kv/deleterange", key=b64(f"/registry/pods/2/{dice.randrange(batch + 1)}"))
    gateway.put(b"\0\xff", dice.randbytes(1_400_000))


def contents(gateway):
    """Returns a digest of the keys with their revisions, their number, and the leases."""
    digest = hashlib.sha256()
    count = 0
    for prefix in range(64):
        page = gateway.call(
            "kv/range", key=b64(f"/registry/pods/{prefix}/"), range_end=b64(f"/registry/pods/{prefix}0")
        )
        digest.update(json.dumps(page["kvs"], sort_keys=True).encode())
        count += len(page["kvs"])
    digest.update(json.dumps(gateway.call("kv/range", key=b64(b"\0\xff"))["kvs"], sort_keys=True).encode())
    ids = sorted(it["ID"] for it in gateway.call("lease/leases")["leases"])
    return digest.hexdigest(), count, {it: gateway.call("lease/timetolive", ID=it)["grantedTTL"] for it in ids}


class Snapshots(Case):
    def save(self, server, *flags):
        file = self.servers.root / f"{server.data.name}.db"
        etcdctl(server, *flags, "snapshot", "save", file, timeout=PATIENCE_S)
        return file

    def etcd_from(self, file, *options):
        etcd = self.servers.add(Etcd)
        cluster = [f"--name={etcd.data.name}", f"--initial-cluster={etcd.data.name}={etcd.peer_url}"]
        flags = [*cluster, f"--initial-advertise-peer-urls={etcd.peer_url}", f"--data-dir={etcd.data}"]
        run("etcdutl", "snapshot", "restore", file, *flags, *options, timeout=PATIENCE_S)
        serving(etcd.start("--unsafe-no-fsync", "--quota-backend-bytes=8000000000"))
        return etcd

    def member_from(self, file):
        member = self.servers.add(Member)
        serving(member.start(f"--initial-snapshot={file}", members=[member]))
        return member

    def test_a_snapshot_of_an_etcd_whose_revision_was_bumped(self):
        etcd = self.servers.etcd()
        etcd.gateway().put("a", "1")
        bumped = self.etcd_from(self.save(etcd), "--bump-revision=1000000000", "--mark-compacted")
        gateway = self.member_from(self.save(bumped)).gateway()
        self.assertEqual(gateway.items(), etcd.gateway().items())
        self.assertGreater(gateway.put("b"), bumped.gateway().put("b"))

    def test_a_snapshot_has_the_clusters_revision_although_no_key_has_it(self):
        member = self.member_from(self.save(self.servers.etcd()))
        member.gateway().put("kept")
        member.gateway().put("gone")
        revision = int(member.gateway().call("kv/deleterange", key=b64("gone"))["header"]["revision"])
        file = self.save(member)
        self.assertEqual(json.loads(run("etcdutl", "snapshot", "status", file, "-w", "json"))["revision"], revision)
        bumped = self.etcd_from(file, "--bump-revision=1000", "--mark-compacted").gateway()
        self.assertEqual(bumped.items(), member.gateway().items())
        self.assertEqual(bumped.put("new"), revision + 1001)
        self.assertEqual(self.member_from(file).gateway().items(), member.gateway().items())

    def test_the_largest_lease_id_and_a_snapshot_above_the_quota(self):
        (source,) = self.servers.members(1)
        source.gateway().call("lease/grant", ID=2**63 - 1, TTL=600)
        source.gateway().put("large", "x" * 100_000)
        member = self.servers.add(Member)
        serving(member.start(f"--initial-snapshot={self.save(source)}", "--quota-backend-bytes=50000"))
        self.assertIn("found 1 leases", etcdctl(member, "lease", "list"))
        eventually(lambda: "NOSPACE" in etcdctl(member, "alarm", "list"))
        etcdctl(member, "member", "add", "next", "--learner", "--peer-urls", self.servers.add(Member).peer_url)
        self.assertNotIn("was not restored", member.log.read_text())
        member.stop()
        member.start(f"--initial-snapshot={self.servers.root}/mistyped.db")
        eventually(lambda: "was not restored" in member.log.read_text())

    def test_a_role_keeps_all_its_entries_for_one_range(self):
        etcd = self.servers.etcd()
        etcdctl(etcd, "role", "add", "twice")
        for grant in ("read g h", "read g i", "write g i"):
            etcdctl(etcd, "role", "grant-permission", "twice", *grant.split())
        granted = self.member_from(self.save(etcd)).gateway().call("auth/role/get", role="twice")["perm"]
        self.assertEqual([it["permType"] for it in granted if it["range_end"] == b64("i")], ["READWRITE"])

    def test_a_second_restore_of_one_snapshot_repeats_no_revision(self):
        migrated = self.member_from(self.save(self.servers.etcd()))
        file = self.save(migrated)
        first = self.member_from(file).gateway()
        revisions = [first.put("a") for _ in range(20)]
        self.assertGreater(self.member_from(file).gateway().put("a"), max(revisions))

    def test_there_and_back(self):
        etcd = self.servers.etcd()
        fill(etcd.gateway())
        expected = contents(etcd.gateway())
        enable(etcd)
        file = self.save(etcd, "--user=root:secret")
        etcd.kill()
        begun = time.monotonic()
        members = [self.servers.add(Member) for _ in range(3)]
        for member in members:
            member.start(f"--initial-snapshot={file}", members=members)
        root = eventually(lambda: log_in(members[2], "root", "secret"), PATIENCE_S)
        loaded = time.monotonic()
        self.assertEqual(contents(root), expected)
        self.refused(7, "permission denied", log_in(members[1], "ada", "first").put, "b")
        revision = root.put("a/new", "written in Quorate")

        before = members[1].memory()
        saving = time.monotonic()
        file = self.save(members[1], "--user=root:secret")
        saved = time.monotonic()
        growth = members[1].memory() - before
        print(f"\n{file.stat().st_size >> 20} MiB: loaded in {loaded - begun:.1f} s, saved in {saved - saving:.1f} s")
        self.assertLess(growth, 100 << 20)
        self.assertEqual(json.loads(run("etcdutl", "snapshot", "status", file, "-w", "json"))["revision"], revision)
        for member in members:
            member.kill()
        etcd = self.etcd_from(file)
        root = log_in(etcd, "root", "secret")
        self.assertEqual(contents(root), expected)
        self.assertGreater(log_in(etcd, "ada", "first").put("a/1"), revision)
        # This makes etcd merge and free every page of the file.
        deleted = root.call("kv/deleterange", key=b64("\0"), range_end=b64("\0"))
        root.call("kv/compaction", revision=deleted["header"]["revision"], physical=True)
        self.assertEqual(root.items(), [])

    def test_an_empty_registry_and_one_with_quorates_own_lease(self):
        (node,) = self.servers.cluster()
        self.assertEqual(self.etcd_from(self.save(node)).gateway().items(), [])
        node.run("reg", "put", "leased", "1", "--lease", node.json("reg", "lease", "grant", "--ttl", "10m")["lease"])
        gateway = self.etcd_from(self.save(node)).gateway()
        gateway.call("lease/revoke", ID=gateway.items()[0]["lease"])
        self.assertEqual(gateway.items(), [])

    def test_a_damaged_snapshot_is_refused_before_anything_changes(self):
        etcd = self.servers.etcd()
        etcd.gateway().put("a", "1")
        whole = self.save(etcd).read_bytes()
        database = whole[:-32]
        file = self.servers.root / "damaged.db"
        data = self.servers.root / "new"
        zeroed = database[:8192] + bytes(len(database) - 8192)
        flipped = whole[:9000] + bytes([whole[9000] ^ 1]) + whole[9001:]
        for damaged in [b"", database, whole[:-4096], whole[:-1], flipped, zeroed + hashlib.sha256(zeroed).digest()]:
            file.write_bytes(damaged)
            done = attempt(BINARY, "etcd", "--data-dir", data, "--initial-snapshot", file)
            self.assertEqual((done.returncode, data.exists()), (4, False), done.stderr)

    def test_a_load_that_is_interrupted_serves_nothing_and_is_repeated(self):
        etcd = self.servers.etcd()
        fill(etcd.gateway())
        file = self.save(etcd)
        node = self.servers.add(Node).start("--etcd-snapshot", file)
        eventually(lambda: node.json("cluster", "status").get("keys", 0) > 0)
        node.kill()
        node.start("--etcd-snapshot", file)
        eventually(lambda: node.gateway().call("kv/range", key=b64("any")), PATIENCE_S)
        self.assertEqual(contents(node.gateway()), contents(etcd.gateway()))
        node.gateway().put("/registry/pods/3/0", "newer")
        expected = contents(node.gateway())
        node.stop()
        node.start("--etcd-snapshot", file)
        self.assertEqual(eventually(lambda: contents(node.gateway())), expected)

    def test_no_cluster_forms_unless_every_member_has_the_snapshot(self):
        file = self.save(self.servers.etcd())
        members = [self.servers.add(Member) for _ in range(2)]
        members[0].start(members=members)
        members[1].start(f"--initial-snapshot={file}", members=members)
        eventually(lambda: all("the same --initial-snapshot" in it.log.read_text() for it in members))

    def test_an_existing_cluster_does_not_pretend_to_restore(self):
        (member,) = self.servers.members(1)
        file = self.save(member)
        member.stop()
        self.assertEqual(member.start(f"--initial-snapshot={file}").exit_code(), 4)
        self.assertIn("was not founded from this snapshot", member.log.read_text())
