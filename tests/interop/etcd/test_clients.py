"""Traefik, the `etcd3` libraries for Python and Node, and `etcd-client` for Rust."""

import http.client
import os
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from unittest import mock

import etcd3
from quorate_harness import TIMEOUT_S, run
from servers import Case, Server, b64, eventually, leader


class Backend(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(str(self.server.server_port).encode())

    def log_message(self, *_):
        pass


class Traefik(Case):
    def backend(self):
        server = self.enterContext(ThreadingHTTPServer(("127.0.0.1", 0), Backend))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.shutdown)
        return server.server_port

    def test_routes_follow_the_keys(self):
        nodes, traefik = self.servers.cluster(3), self.servers.add(Server)
        rule = "traefik/http/routers/web/rule"

        def put(key, value):
            eventually(lambda: nodes[0].gateway().put(key, value))

        def route():
            port = self.backend()
            put("traefik/http/services/web/loadbalancer/servers/0/url", f"http://127.0.0.1:{port}")
            return 200, str(port)

        def get(path):
            with closing(http.client.HTTPConnection("127.0.0.1", traefik.port, timeout=TIMEOUT_S)) as connection:
                connection.request("GET", path)
                response = connection.getresponse()
                return response.status, response.read().decode()

        put(rule, "Path(`/one`)")
        put("traefik/http/routers/web/service", "web")
        expected = route()
        flags = f"""--global.checknewversion=false --global.sendanonymoususage=false --log.level=INFO
            --entrypoints.web.address=127.0.0.1:{traefik.port} --providers.providersthrottleduration=100ms
            --providers.etcd.endpoints={",".join(f"127.0.0.1:{node.port}" for node in nodes)}"""
        traefik.spawn("traefik", *flags.split(), cwd=self.servers.root)
        eventually(lambda: get("/one") == expected)
        put(rule, "Path(`/two`)")
        eventually(lambda: get("/two") == expected)
        self.assertEqual(get("/one")[0], 404)
        # Whichever node serves the watch is restarted.
        for node in nodes:
            node.kill()
            node.start()
            expected = route()
            eventually(lambda expected=expected: get("/two") == expected)
        nodes[0].gateway().call("kv/deleterange", key=b64(rule))
        eventually(lambda: get("/two")[0] == 404)


class Libraries(Case):
    def setUp(self):
        super().setUp()
        nodes = self.servers.cluster(3)
        first = leader(nodes)
        self.follower = next(node for node in nodes if node is not first)

    def test_python(self):
        # This library has no elections. Its watch thread ends with an exception when the client is closed.
        self.enterContext(mock.patch("threading.excepthook"))
        self.addCleanup(lambda: [it.join(10) for it in threading.enumerate() if it.name.startswith("etcd3_watch")])
        client = self.enterContext(etcd3.client("127.0.0.1", self.follower.port, timeout=TIMEOUT_S))
        events, cancel = client.watch_prefix("a/", prev_kv=True)
        revision = client.put("a/1", b"\0\xff").header.revision
        value, item = client.get("a/1")
        self.assertEqual((value, item.mod_revision, item.version), (b"\0\xff", revision, 1))

        op = client.transactions
        swap = {"compare": [op.mod("a/1") == revision], "success": [op.put("a/1", "new")], "failure": [op.get("a/1")]}
        self.assertTrue(client.transaction(**swap)[0])
        succeeded, [[(value, _)]] = client.transaction(**swap)
        self.assertEqual((succeeded, value), (False, b"new"))

        lease = client.lease(600)
        client.put("a/2", "leased", lease=lease)
        self.assertEqual((lease.refresh()[0].TTL, lease.granted_ttl, list(lease.keys)), (600, 600, [b"a/2"]))
        self.assertEqual([value for value, _ in client.get_prefix("a/", sort_order="descend")], [b"leased", b"new"])
        lease.revoke()
        expected = [
            ("PutEvent", b"a/1", b"\0\xff", b""),
            ("PutEvent", b"a/1", b"new", b"\0\xff"),
            ("PutEvent", b"a/2", b"leased", b""),
            ("DeleteEvent", b"a/2", b"", b"leased"),
        ]
        seen = [(type(it).__name__, it.key, it.value, it.prev_value) for _, it in zip(expected, events)]
        self.assertEqual(seen, expected)
        cancel()
        client.put("brief", "v", lease=client.lease(3))
        eventually(lambda: client.get("brief") == (None, None))

        first, second = client.lock("job", ttl=600), client.lock("job", ttl=600)
        self.assertTrue(first.acquire())
        self.assertFalse(second.acquire(timeout=1))
        with ThreadPoolExecutor(1) as pool:
            waiter = pool.submit(second.acquire, timeout=TIMEOUT_S // 3)
            self.assertTrue(first.release())
            self.assertTrue(waiter.result())
        self.assertEqual((first.is_acquired(), second.is_acquired()), (False, True))
        self.assertEqual(len(list(client.members)), 3)
        self.assertIsNotNone(client.status().leader)

    def test_rust(self):
        tools, manifest = Path(shutil.which("traefik")).parents[2], Path(__file__).parent / "rust/Cargo.toml"
        cargo = ["cargo", "run", "--quiet", "--manifest-path", manifest, "--target-dir", tools / "rust"]
        protoc = {"PROTOC": str(tools / "protobuf/bin/protoc")}
        subprocess.run([*cargo, self.follower.url], env=os.environ | protoc, check=True)

    def test_node(self):
        modules = Path(shutil.which("traefik")).parents[2] / "node/node_modules"
        run("node", "-e", NODE, self.follower.url, env=os.environ | {"NODE_PATH": str(modules)})


NODE = """
const { deepEqual, rejects } = require("node:assert/strict");
const { on, once } = require("node:events");
const { Etcd3, EtcdLockFailedError } = require("etcd3");
const client = new Etcd3({ hosts: process.argv[1] });

async function main() {
  const watcher = await client.watch().prefix("a/").withPreviousKV().create();
  const responses = on(watcher, "data");
  const { revision } = (await client.put("a/1").value("old")).header;
  deepEqual(await client.get("a/1").string(), "old");

  const swap = () =>
    client.if("a/1", "Mod", "==", revision).then(client.put("a/1").value("new")).else(client.get("a/1")).commit();
  deepEqual((await swap()).succeeded, true);
  deepEqual(String((await swap()).responses[0].response_range.kvs[0].value), "new");
  const increment = async (tx) => tx.put("count").value((await tx.get("count").number()) + 1);
  await Promise.all([1, 2, 3].map(() => client.stm({ retries: 10 }).transact(increment)));
  deepEqual(await client.get("count").number(), 3);

  const lease = client.lease(600);
  await lease.put("a/2").value("leased");
  deepEqual((await lease.keepaliveOnce()).TTL, "600");
  deepEqual(await client.getAll().prefix("a/").strings(), { "a/1": "new", "a/2": "leased" });
  await lease.revoke();
  const seen = [];
  for await (const [{ events }] of responses) {
    seen.push(...events.map((it) => `${it.type} ${it.kv.key} ${it.prev_kv?.value ?? "-"} ${it.kv.value}`));
    if (seen.length >= 4) break;
  }
  deepEqual(seen, ["Put a/1 - old", "Put a/1 old new", "Put a/2 - leased", "Delete a/2 leased "]);
  await watcher.cancel();

  const lock = await client.lock("job").ttl(600).acquire();
  await rejects(client.lock("job").acquire(), EtcdLockFailedError);
  await lock.release();
  deepEqual(await client.lock("job").do(() => "held"), "held");

  const election = client.election("primary", 600);
  const first = election.campaign("one");
  await first.wait();
  const second = election.campaign("two");
  const observer = await election.observe();
  const leads = async (name) => {
    while (observer.leader() !== name) await once(observer, "change");
  };
  await leads("one");
  await first.proclaim("still one");
  await leads("still one");
  await Promise.all([second.wait(), first.resign(), leads("two")]);
}

// An exit with a promise still pending is a failure.
process.exitCode = 1;
main().then(() => process.exit(0));
"""
