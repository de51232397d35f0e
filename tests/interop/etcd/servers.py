"""Quorate clusters and etcd servers on loopback, and a client of their JSON gateway."""

import base64
import http.client
import json
import os
import subprocess
import sys
import tempfile
import time
import unittest
from contextlib import ExitStack, closing
from pathlib import Path

import quorate_harness
from quorate_harness import TIMEOUT_S, CommandError, Process, free_port, run, until

BINARY = os.environ["QUORATE"]


def eventually(check, timeout_s=TIMEOUT_S):
    """Repeats `check` until it returns something true."""
    errors = (OSError, CommandError, http.client.HTTPException, EtcdError)
    return until("the condition holds", check, timeout_s, tolerate=errors)


def certificate(directory, name, authority=None):
    """Writes NAME.pem and NAME.key, for 127.0.0.1 if an authority signs them."""
    flags = f"-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key -subj /CN={name} -out {name}.pem"
    if authority:
        flags += f" -CA {authority}.pem -CAkey {authority}.key"
        flags += " -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
    run("openssl", "req", "-x509", *flags.split(), cwd=directory)


def b64(data):
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


def text(encoded):
    return base64.b64decode(encoded).decode()


class EtcdError(Exception):
    """The arguments are the gRPC code and the message."""


class Gateway:
    def __init__(self, port, token=None):
        self.port, self.headers = port, {"Authorization": token} if token else {}
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)

    def __del__(self):
        self.connection.close()

    def call(self, path, **request):
        try:
            self.connection.request("POST", f"/v3/{path}", json.dumps(request).encode(), self.headers)
            response = self.connection.getresponse()
            document = json.load(response)
        except (OSError, http.client.HTTPException):
            self.connection.close()
            raise
        if response.status != 200:
            raise EtcdError(document["code"], document["message"])
        return document

    def put(self, key, value="", **options):
        return int(self.call("kv/put", key=b64(key), value=b64(value), **options)["header"]["revision"])

    def items(self, **options):
        return self.call("kv/range", key=b64("\0"), range_end=b64("\0"), **options).get("kvs", [])

    def stream(self, path, *requests):
        """Yields the results of a streaming call."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT_S)
        try:
            connection.request("POST", f"/v3/{path}", "".join(map(json.dumps, requests)).encode(), self.headers)
            with connection.getresponse() as response:
                for document in map(json.loads, response):
                    if "result" not in document:
                        error = document["error"] if isinstance(document["error"], dict) else document
                        raise EtcdError(error["code"], error["message"])
                    yield document["result"]
        finally:
            connection.close()

    def watch(self, **request):
        return self.stream("watch", {"create_request": {"key": b64("\0"), "range_end": b64("\0")} | request})


class Server(Process):
    """An outside program, with a directory and two ports."""

    def __init__(self, directory):
        super().__init__(directory.with_suffix(".log"))
        self.data = directory
        self.port = free_port()
        self.peer_port = free_port()


class Node(quorate_harness.Node):
    serves_etcd = True
    # Like the etcd with which it is compared. Otherwise it has the default, and needs a credential.
    is_open = True

    def __init__(self, directory):
        self.port = free_port()
        self.peer_port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        super().__init__(BINARY, directory, listen=f"127.0.0.1:{self.peer_port}", http="off")

    def up_command(self, subcommand="up"):
        auth = ["--etcd-auth", "none"] if self.is_open else []
        etcd = ["--etcd", f"127.0.0.1:{self.port}", *auth] if self.serves_etcd else []
        return [*super().up_command(subcommand), *etcd]

    def gateway(self, token=None):
        return Gateway(self.port, token)


class Etcd(quorate_harness.Etcd):
    def gateway(self):
        return Gateway(self.port)


class Member(Etcd):
    """Quorate, started with etcd's flags through a link named `etcd`."""

    def __init__(self, directory):
        link = directory.with_name("etcd")
        if not link.is_symlink():
            link.symlink_to(BINARY)
        super().__init__(directory, str(link))

    def get(self, path, port=None):
        """Returns the status and the body of a plain HTTP request."""
        with closing(http.client.HTTPConnection("127.0.0.1", port or self.port, timeout=TIMEOUT_S)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def exit_code(self):
        return self.process.wait(TIMEOUT_S)


def etcdctl(server, *arguments, **options):
    return run("etcdctl", "--endpoints", server.url, *arguments, **options)


def serving(*servers):
    for server in servers:
        eventually(lambda server=server: server.gateway().call("cluster/member/list"))


class Servers(ExitStack):
    """Starts servers in a temporary directory, and kills them on exit."""

    def __init__(self):
        super().__init__()
        self.root = Path(os.environ.get("KEEP") or self.enter_context(tempfile.TemporaryDirectory()))
        self.added = []

    def add(self, kind, **attributes):
        server = kind(self.root / f"{kind.__name__.lower()}{len(self.added) + 1}")
        self.added.append(server)
        vars(server).update(attributes)
        self.callback(server.kill)
        return server

    def etcd(self):
        etcd = self.add(Etcd).start("--unsafe-no-fsync")
        eventually(lambda: etcd.gateway().items() is not None)
        return etcd

    def members(self, count, *flags):
        members = [self.add(Member) for _ in range(count)]
        for member in members:
            member.start(*flags, members=members)
        serving(*members)
        return members

    def join(self, first, *role, **attributes):
        node = self.add(Node, **attributes).start()
        node.join(first)
        first.retry("cluster", "add", node.id, *role)
        return node

    def cluster(self, voters=1, witnesses=0, **attributes):
        """Returns the voters."""
        first = self.add(Node, **attributes).start()
        first.run("cluster", "init")
        nodes = [first] + [self.join(first, **attributes) for _ in range(voters - 1)]
        for _ in range(witnesses):
            self.join(first, "--witness", serves_etcd=False)
        for node in nodes:
            node.retry("reg", "limits")
        return nodes


def leader(nodes):
    running = [node for node in nodes if node.is_running()]
    return eventually(lambda: next((it for it in running if it.json("cluster", "status")["role"] == "leader"), None))


def kill_leader(nodes, outage_s=1.0):
    """Kills the leader, restarts it, and waits until it has caught up."""
    victim = leader(nodes)
    victim.kill()
    time.sleep(outage_s)
    victim.start()
    eventually(lambda: victim.gateway().call("kv/range", key=b64("probe")))


class Case(unittest.TestCase):
    maxDiff = None

    def run(self, result):
        self.problems = lambda: len(result.errors) + len(result.failures)
        return super().run(result)

    def need(self, condition, what):
        if not condition:
            print(f"\nNOT RUN: {what}")
            self.skipTest(what)

    def setUp(self):
        self.servers = self.enterContext(Servers())
        self.addCleanup(self.show_logs_after_failure, self.problems())

    def show_logs_after_failure(self, earlier_problems):
        if self.problems() > earlier_problems:
            print(*(server.log_tail() for server in self.servers.added), sep="\n", file=sys.stderr)

    def refused(self, code, message, call, *arguments, **options):
        with self.assertRaises(EtcdError) as raised:
            call(*arguments, **options)
        self.assertEqual(raised.exception.args[0], code, raised.exception)
        self.assertIn(message, raised.exception.args[1])

    def fails(self, code, message, node, *arguments):
        with self.assertRaises(subprocess.CalledProcessError) as raised:
            node.run(*arguments)
        self.assertEqual(raised.exception.returncode, code, raised.exception.stderr)
        self.assertIn(message, raised.exception.stderr)
