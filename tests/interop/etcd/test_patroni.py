"""Patroni manages two PostgreSQL servers, with Quorate as its configuration store."""

import json
import os
import pwd
import shutil
import signal
import socket
import threading
import time
from contextlib import closing, suppress
from pathlib import Path

import psycopg2
from quorate_harness import free_port, run
from servers import Case, Server, b64, eventually, kill_leader, text

KILLS = int(os.environ.get("KILLS", "20"))
# Patroni accepts no shorter time to live. It must be at least `loop_wait + 2 * retry_timeout`.
TIMES = {"ttl": 20, "loop_wait": 2, "retry_timeout": 6}


class Proxy:
    """Forwards TCP connections to a port. While `connected` is clear it passes nothing on, like a broken network."""

    def __init__(self, target, connected):
        self.target, self.connected, self.port = target, connected, free_port()
        self.listener = socket.create_server(("127.0.0.1", self.port))
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with self.listener, suppress(OSError):
            while True:
                threading.Thread(target=self.serve, args=[self.listener.accept()[0]], daemon=True).start()

    def serve(self, client):
        with client, suppress(OSError), socket.create_connection(("127.0.0.1", self.target)) as server:
            threading.Thread(target=self.copy, args=[server, client], daemon=True).start()
            self.copy(client, server)

    def copy(self, source, sink):
        with suppress(OSError):
            while (data := source.recv(1 << 16)) and self.connected.wait():
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class Patroni(Server):
    """PostgreSQL listens on `port`, and Patroni's API on `peer_port`."""

    def configure(self, ports, **etcd):
        self.name, self.config, self.user = self.data.name, self.data / "patroni.yml", {}
        api, database = f"127.0.0.1:{self.peer_port}", f"127.0.0.1:{self.port}"
        settings = {
            "scope": "trial",
            "name": self.name,
            "restapi": {"listen": api, "connect_address": api},
            "etcd3": {"hosts": [f"127.0.0.1:{port}" for port in ports]} | etcd,
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": TIMES | {"postgresql": {"use_pg_rewind": True}}, "initdb": ["no-sync"]},
            "postgresql": {
                "listen": database,
                "connect_address": database,
                "bin_dir": str(Path(shutil.which("postgres")).resolve().parent),
                "data_dir": str(self.data / "postgres"),
                "pgpass": str(self.data / "pgpass"),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "parameters": {"unix_socket_directories": "", "wal_log_hints": "on", "shared_buffers": "16MB"},
                "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
                "basebackup": {"checkpoint": "fast"},
            },
        }
        self.data.mkdir()
        self.config.write_text(json.dumps(settings))
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root.
            nobody = pwd.getpwnam("nobody")
            self.user = {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
            self.data.parent.chmod(0o711)
            os.chown(self.data, nobody.pw_uid, nobody.pw_gid)

    def start(self):
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.data), "LC_ALL": "C"}
        self.spawn(shutil.which("patroni"), self.config, cwd=self.data, env=environment, **self.user)

    def kill(self):
        """Stops Patroni and PostgreSQL without warning, so that the leader key must expire."""
        super().kill()
        with suppress(FileNotFoundError, ProcessLookupError):
            pid_file = self.data / "postgres/postmaster.pid"
            os.kill(int(pid_file.read_text().split()[0]), signal.SIGQUIT)
            eventually(lambda: not pid_file.exists())

    def sql(self, statement):
        """Returns the first value of the result, or None if the server is down or read-only."""
        with (
            suppress(psycopg2.OperationalError, psycopg2.errors.ReadOnlySqlTransaction),
            closing(psycopg2.connect(host="127.0.0.1", port=self.port, user="postgres", connect_timeout=10)) as link,
        ):
            link.autocommit, cursor = True, link.cursor()
            cursor.execute(statement)
            return cursor.fetchone()[0]

    def write(self):
        return self.sql("create table if not exists t (n serial); insert into t default values returning n")

    def follows(self, primary):
        row = eventually(primary.write)
        eventually(lambda: self.sql("select pg_is_in_recovery() and to_regclass('t') is not null"))
        eventually(lambda: self.sql(f"select count(*) from t where n = {row}"))
        eventually(lambda: self.record(f"members/{self.name}").get("value") and self.streams())

    def streams(self):
        return json.loads(text(self.record(f"members/{self.name}")["value"])).get("replication_state") == "streaming"

    def record(self, key):
        return self.node.gateway().call("kv/range", key=b64(f"/service/trial/{key}")).get("kvs", [{}])[0]


class Failover(Case):
    def setUp(self):
        super().setUp()
        self.nodes = self.servers.cluster(3)

    def pair(self, ports=None, **etcd):
        """Returns a primary, which reaches the cluster through `ports`, and its replica."""
        primary, replica = (self.servers.add(Patroni, node=self.nodes[0]) for _ in range(2))
        direct = [node.port for node in self.nodes]
        primary.configure(ports or direct, **etcd)
        replica.configure(direct)
        primary.start()
        eventually(lambda: primary.record("leader") and primary.write())
        replica.start()
        replica.follows(primary)
        return primary, replica

    def test_bootstrap_switchover_and_failover(self):
        first, second = self.pair()
        started = time.monotonic()
        run(
            "patronictl",
            "-c",
            first.config,
            "switchover",
            "--leader",
            first.name,
            "--candidate",
            second.name,
            "--force",
        )
        eventually(second.write)
        print(f"\nswitchover: {time.monotonic() - started:.1f} s")
        first.follows(second)
        second.kill()
        started = time.monotonic()
        eventually(first.write)
        print(f"failover with a time to live of {TIMES['ttl']} s: {time.monotonic() - started:.1f} s")
        self.assertEqual(text(first.record("leader")["value"]), first.name)
        second.start()
        second.follows(first)

    def test_no_demotion_through_leader_kills(self):
        primary, replica = self.pair()

        def state():
            return eventually(lambda: primary.record("leader")), primary.sql("select pg_postmaster_start_time()")

        before = state()
        for _ in range(KILLS):
            kill_leader(self.nodes)
            time.sleep(TIMES["loop_wait"])
            self.assertTrue(primary.write())
        # A lease that is no longer renewed needs this long to expire.
        time.sleep(TIMES["ttl"])
        self.assertEqual(state(), before)
        self.assertNotRegex(primary.log.read_text(), "(?i)demot")
        replica.follows(primary)

    def test_an_isolated_primary_stops_writing_before_its_successor_starts(self):
        connected = threading.Event()
        connected.set()
        proxies = [Proxy(node.port, connected) for node in self.nodes]
        for proxy in proxies:
            self.servers.callback(proxy.listener.shutdown, socket.SHUT_RDWR)
        old, new = self.pair([proxy.port for proxy in proxies], use_proxies=True)
        writes, started = {old: [], new: []}, time.monotonic()

        def write_to_both():
            for server in (new, old):
                if server.write():
                    writes[server].append(time.monotonic() - started)
            return len(writes[new]) >= 20

        write_to_both()
        connected.clear()
        eventually(write_to_both)
        connected.set()
        receiving = "select count(*) from pg_stat_wal_receiver where status = 'streaming'"
        eventually(lambda: write_to_both() and old.sql(receiving))
        print(f"\nlast write to the old primary: {writes[old][-1]:.1f} s; first to the new one: {writes[new][0]:.1f} s")
        self.assertLess(writes[old][-1], writes[new][0])
        old.follows(new)
