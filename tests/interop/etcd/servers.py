"""Quorate clusters and etcd servers on loopback, and a client of their JSON gateway."""

import base64
import http.client
import json
import os
import signal
import socket
import subprocess
import tempfile
import time
import unittest
from contextlib import ExitStack
from pathlib import Path

BINARY = os.environ["QUORATE"]
PATIENCE_S = int(os.environ.get("PATIENCE_S", "90"))


def eventually(check, patience=PATIENCE_S):
    """Repeats `check` until it returns something true."""
    deadline = time.monotonic() + patience
    while True:
        try:
            if result := check():
                return result
            assert time.monotonic() < deadline, f"still {result!r}"
        except (OSError, subprocess.CalledProcessError, http.client.HTTPException, EtcdError):
            if time.monotonic() > deadline:
                raise
        time.sleep(0.05)


def free_port():
    """Returns a port below the ephemeral range, so that it stays free while its server restarts."""
    while True:
        free_port.last += 1
        try:
            socket.create_server(("127.0.0.1", free_port.last)).close()
            return free_port.last
        except OSError:
            continue


free_port.last = 10_000 + os.getpid() % 100 * 100


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S, check=False, **options)
    if done.returncode:
        error = subprocess.CalledProcessError(done.returncode, command, done.stdout, done.stderr)
        error.add_note(done.stderr)
        raise error
    return done.stdout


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
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)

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
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE_S)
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


class Process:
    """A server that logs to a file."""

    process = None

    def spawn(self, *command, **options):
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log, **options)

    def stop(self, how=signal.SIGKILL):
        if self.process and self.process.poll() is None:
            self.process.send_signal(how)
            self.process.wait(PATIENCE_S)

    def memory(self, field="VmRSS"):
        lines = Path(f"/proc/{self.process.pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) << 10 for line in lines if line.startswith(field))


class Server(Process):
    def __init__(self, directory):
        self.data, self.log = directory, directory.with_suffix(".log")
        self.port, self.peer_port = free_port(), free_port()
        self.url = f"http://127.0.0.1:{self.port}"

    def gateway(self, token=None):
        return Gateway(self.port, token)


class Node(Server):
    binary, flags, serves_etcd = BINARY, (), True

    def run(self, *arguments, **options):
        return run(self.binary, "--data", self.data, *map(str, arguments), **options)

    def json(self, *arguments):
        return json.loads(self.run("--json", *arguments).splitlines()[-1])

    def start(self):
        etcd = ["--etcd", f"127.0.0.1:{self.port}"] if self.serves_etcd else []
        listen = ["--listen", f"127.0.0.1:{self.peer_port}", "--http", "off"]
        self.spawn(self.binary, "--data", self.data, "up", *listen, *etcd, *self.flags)
        ready = self.port if self.serves_etcd else self.peer_port
        eventually(lambda: socket.create_connection(("127.0.0.1", ready)).close() is None)


class Etcd(Server):
    def start(self, *flags):
        peer = f"http://127.0.0.1:{self.peer_port}"
        urls = [f"--{kind}-client-urls={self.url}" for kind in ("listen", "advertise")]
        urls += [f"--{kind}-peer-urls={peer}" for kind in ("listen", "initial-advertise")]
        self.spawn("etcd", "--data-dir", self.data, *urls, f"--initial-cluster=default={peer}", *flags)


class Servers(ExitStack):
    """Starts servers in a temporary directory, and stops them on exit."""

    def __init__(self):
        super().__init__()
        self.root, self.count = Path(os.environ.get("KEEP") or self.enter_context(tempfile.TemporaryDirectory())), 0

    def add(self, kind, **attributes):
        self.count += 1
        server = kind(self.root / f"{kind.__name__.lower()}{self.count}")
        vars(server).update(attributes)
        self.callback(server.stop)
        return server

    def etcd(self):
        etcd = self.add(Etcd)
        etcd.start("--unsafe-no-fsync")
        eventually(lambda: etcd.gateway().items() is not None)
        return etcd

    def join(self, first, *role, **attributes):
        node = self.add(Node, **attributes)
        node.start()
        node_id = node.run("id").strip()
        node.run("join", first.run("invite", node_id).strip())
        eventually(lambda: first.run("cluster", "add", node_id, *role))
        return node

    def cluster(self, voters=1, witnesses=0, upgrade=True, **attributes):
        """Returns the voters."""
        first = self.add(Node, **attributes)
        first.start()
        first.run("cluster", "init")
        nodes = [first] + [self.join(first, **attributes) for _ in range(voters - 1)]
        for _ in range(witnesses):
            self.join(first, "--witness", serves_etcd=False)
        if upgrade:
            eventually(lambda: first.run("cluster", "upgrade"))
            for node in nodes:
                eventually(lambda node=node: node.run("reg", "limits"))
        return nodes


def leader(nodes):
    running = [node for node in nodes if node.process.poll() is None]
    return eventually(lambda: next((it for it in running if it.json("cluster", "status")["role"] == "leader"), None))


def kill_leader(nodes, outage_s=1.0):
    """Kills the leader, restarts it, and waits until it has caught up."""
    victim = leader(nodes)
    victim.stop()
    time.sleep(outage_s)
    victim.start()
    eventually(lambda: victim.gateway().call("kv/range", key=b64("probe")))


class Case(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        self.servers = self.enterContext(Servers())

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
