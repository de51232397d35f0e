"""Users, roles and alarms behave as in etcd."""

import re
import subprocess
import time

from quorate_harness import TIMEOUT_S, run
from servers import BINARY, Case, EtcdError, Gateway, Member, b64, certificate, etcdctl, eventually
from test_etcdctl import VOLATILE

ROOT = "--user root:secret"
ADA = "--user ada:first"
COMMANDS = f"""auth enable
    user add root:secret
    user add root:other
    user add ada:first
    user add robot --no-password
    role add reader
    role add reader
    role add writer
    role grant-permission reader read a/ --prefix
    role grant-permission reader read b c
    role grant-permission reader read c d
    role grant-permission writer readwrite a/own
    role grant-permission writer write z --from-key
    role grant-permission missing read a
    role grant-permission reader read d c
    role revoke-permission reader b
    user grant-role ada reader
    user grant-role ada writer
    user grant-role ada missing
    user grant-role missing reader
    user revoke-role robot reader
    user list
    role list
    user get ada --detail
    put a/1 x
    put secret y
    auth enable
    get a/1
    --user ada:wrong get a/1
    --user missing:first get a/1
    {ADA} get a/ --prefix
    {ADA} get b d
    {ADA} get b e
    {ADA} get secret
    {ADA} put a/1 y
    {ADA} put a/own y
    {ADA} put zebra y
    {ADA} put zebra z --prev-kv
    {ADA} del z --from-key
    {ADA} del a/ --prefix
    {ADA} user get ada
    {ADA} user get root
    {ADA} role get reader
    {ADA} role get root
    {ADA} user list
    {ADA} user add eve:x
    {ADA} user grant-role ada root
    {ADA} auth disable
    {ROOT} role get root
    {ROOT} user delete root
    {ROOT} user revoke-role root root
    {ROOT} role delete root
    {ROOT} role delete reader
    {ADA} get a/1
    {ROOT} user get ada
    {ROOT} user delete ada
    {ADA} get a/own
    {ROOT} auth disable
    get secret""".splitlines()


def transcript(url):
    lines = []
    for line in COMMANDS:
        words = ["etcdctl", "--endpoints", url, *line.split()]
        done = subprocess.run(words, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
        errors = [it for it in done.stderr.splitlines() if not it.startswith('{"level"')]
        lines.append((line.strip(), done.returncode, re.sub(VOLATILE, "_", "\n".join([done.stdout, *errors]))))
    return lines


def enable(server, *flags, **options):
    """Enables authentication, with a user `ada` who may use the keys below `a/`."""
    for line in [
        "user add root:secret",
        "user add ada:first",
        "role add own",
        "role grant-permission own readwrite a/ --prefix",
        "user grant-role ada own",
        "auth enable",
    ]:
        etcdctl(server, *flags, *line.split(), **options)


def log_in(server, name, password):
    return Gateway(server.port, server.gateway().call("auth/authenticate", name=name, password=password)["token"])


class Users(Case):
    def test_etcdctl_prints_the_same(self):
        follower = self.servers.cluster(3)[2]
        self.assertEqual(transcript(follower.url), transcript(self.servers.etcd().url))

    def test_an_unused_login_lasts_five_minutes_by_default(self) -> None:
        (member,) = self.servers.members(1, "--bcrypt-cost=4")
        etcdctl(member, "user", "add", "root:word")
        etcdctl(member, "user", "grant-role", "root", "root")
        etcdctl(member, "auth", "enable")
        token = member.gateway().call("auth/authenticate", name="root", password="word")["token"]
        # The token's second part is its deadline, in milliseconds.
        self.assertAlmostEqual(int(token.split(".")[1]) / 1000 - time.time(), 300, delta=TIMEOUT_S)

    def test_a_login_lasts_while_it_is_used(self) -> None:
        (member,) = self.servers.members(1, "--auth-token-ttl=3", "--bcrypt-cost=4")
        enable(member)
        idle = log_in(member, "ada", "first")
        busy = log_in(member, "ada", "first")
        for _ in range(25):
            busy.put("a/1")
            time.sleep(0.2)
        self.refused(16, "invalid auth token", idle.put, "a/1")
        time.sleep(3.1)
        self.refused(16, "invalid auth token", busy.put, "a/1")

    def test_a_change_applies_at_once_on_every_member_and_after_a_restart(self):
        first, second, third = members = self.servers.members(3)
        anonymous = third.gateway().watch()
        next(anonymous)
        enable(first)
        self.refused(14, "rights have changed", list, anonymous)
        root = log_in(first, "root", "secret")
        ada = Gateway(third.port, log_in(second, "ada", "first").headers["Authorization"])
        watch = ada.watch(key=b64("a/"), range_end=b64("a0"))
        next(watch)
        root.call("auth/role/grant", name="own", perm={"key": b64("other"), "permType": "READ"})
        root.put("a/0")
        self.assertTrue(any(b64("a/0") in str(response) for response in watch))
        permission = {"key": b64("a/"), "range_end": b64("a0")}
        for _ in range(20):
            root.call("auth/role/revoke", role="own", **permission)
            self.refused(7, "permission denied", ada.put, "a/1")
            root.call("auth/role/grant", name="own", perm=permission | {"permType": "READWRITE"})
            ada.put("a/1")
        root.call("auth/user/changepw", name="ada", password="second")
        self.refused(16, "invalid auth token", ada.put, "a/1")
        root.put("a/2", "not for the old password")
        with self.assertRaises(EtcdError):
            for response in watch:
                self.assertNotIn(b64("a/2"), str(response))
        for member in members:
            member.kill()
        for member in members:
            member.start(members=members)
        eventually(lambda: log_in(third, "ada", "second").put("a/1"))
        self.refused(3, "user name is empty", third.gateway().put, "a/1")
        self.assertIn("user root", run(BINARY, "--data", first.data, "audit"))

    def test_a_user_cannot_end_the_lease_of_anothers_key(self):
        (member,) = self.servers.members(1)
        enable(member)
        root = log_in(member, "root", "secret")
        ada = log_in(member, "ada", "first")
        lease = ada.call("lease/grant", TTL=600)["ID"]
        ada.put("a/1", lease=lease)
        root.put("secret", lease=lease)
        self.refused(7, "permission denied", ada.call, "lease/revoke", ID=lease)
        self.refused(7, "permission denied", ada.call, "maintenance/snapshot")
        self.refused(7, "permission denied", ada.call, "maintenance/defragment")
        self.refused(7, "permission denied", ada.call, "maintenance/alarm", action="ACTIVATE", alarm="NOSPACE")

    def test_a_password_cannot_be_changed_to_an_empty_one(self):
        (member,) = self.servers.members(1)
        enable(member)
        self.refused(3, "empty", log_in(member, "root", "secret").call, "auth/user/changepw", name="root", password="")
        log_in(member, "root", "secret")

    def test_only_a_user_with_all_keys_is_listed_the_leases_without_keys(self):
        (node,) = self.servers.cluster()
        enable(node)
        lease = log_in(node, "ada", "first").call("lease/grant", TTL=60)["ID"]
        self.assertNotIn("leases", log_in(node, "ada", "first").call("lease/leases"))
        etcdctl(node, *ROOT.split(), "role", "grant-permission", "own", "readwrite", "", "--prefix")
        self.assertEqual(log_in(node, "ada", "first").call("lease/leases")["leases"], [{"ID": lease}])

    def test_the_nodes_owner_recovers_from_a_lost_root_password(self):
        (member,) = self.servers.members(1)
        enable(member)
        run(BINARY, "--data", member.data, "reg", "delete", ".quorate/etcd/users")
        member.gateway().put("open", "again")

    def test_a_certificate_names_its_user(self):
        root = self.servers.root
        for name, authority in [("ca", None), ("server", "ca"), ("root", "ca"), ("ada", "ca"), ("eve", "ca")]:
            certificate(root, name, authority)
        member = self.servers.add(Member)
        member.url = member.url.replace("http", "https")
        files = {"cert": "server.pem", "key": "server.key", "trusted-ca": "ca.pem"}
        member.start("--client-cert-auth", *(f"--{kind}-file={root / file}" for kind, file in files.items()))

        def identity(name):
            return f"--cacert={root}/ca.pem --cert={root}/{name}.pem --key={root}/{name}.key".split()

        eventually(lambda: etcdctl(member, *identity("eve"), "put", "b", "1"))
        enable(member, *identity("root"))
        etcdctl(member, *identity("ada"), "put", "a/1", "1")
        etcdctl(member, *identity("root"), "put", "b", "2")
        etcdctl(member, *identity("eve"), "--user", "root:secret", "put", "b", "3")
        etcdctl(member, *identity("eve"), "endpoint", "health")
        for name in ("ada", "eve"):
            with self.assertRaises(subprocess.CalledProcessError) as raised:
                etcdctl(member, *identity(name), "get", "b")
            self.assertIn("permission denied", raised.exception.stderr)


class Alarms(Case):
    def test_an_alarm_refuses_puts_until_it_is_disarmed(self):
        for server in (self.servers.etcd(), self.servers.members(1)[0]):
            gateway = server.gateway()
            gateway.put("a", "1")
            gateway.call("maintenance/alarm", action="ACTIVATE", alarm="NOSPACE", memberID=7)
            self.assertEqual(etcdctl(server, "alarm", "list"), "memberID:7 alarm:NOSPACE \n")
            self.refused(8, "database space exceeded", gateway.put, "a", "2")
            self.refused(8, "database space exceeded", gateway.call, "lease/grant", TTL=5)
            self.assertEqual(etcdctl(server, "del", "a"), "1\n")
            if isinstance(server, Member):
                self.assertEqual([server.get(it)[0] for it in ("/health", "/health?exclude=NOSPACE")], [503, 200])
                eventually(lambda: "alarm" in run(BINARY, "--data", self.servers.added[-1].data, "doctor"))
            etcdctl(server, "alarm", "disarm")
            gateway.put("a", "2")

    def test_a_refused_write_shows_as_an_alarm_until_there_is_room(self):
        (member,) = self.servers.members(1, "--quota-backend-bytes=1000000")
        eventually(lambda: "backend_bytes 1000000" in member.get("/metrics")[1])
        gateway = member.gateway()
        gateway.put("a", "x" * 600_000)
        self.refused(8, "database space exceeded", gateway.put, "b", "x" * 600_000)
        self.assertEqual((member.get("/health")[0], "NOSPACE" in etcdctl(member, "alarm", "list")), (503, True))
        etcdctl(member, "del", "a")
        self.assertEqual((member.get("/health")[0], etcdctl(member, "alarm", "list")), (200, ""))
