"""A node's memory stays bounded under requests that have exhausted etcd's."""

import collections
import http.client
import json
import socket

from quorate_harness import TIMEOUT_S
from servers import Case, b64

MB = 1 << 20


class Memory(Case):
    def setUp(self):
        super().setUp()
        (self.node,) = self.servers.cluster()

    def test_a_million_watches(self):
        before, outcomes = self.node.memory(), collections.Counter()
        stream = self.enterContext(socket.create_connection(("127.0.0.1", self.node.port), TIMEOUT_S))
        stream.sendall(b"POST /v3/watch HTTP/1.1\r\nHost: node\r\nTransfer-Encoding: chunked\r\n\r\n")
        response = http.client.HTTPResponse(stream)
        for first in range(0, 1_000_000, 500):
            batch = "".join(json.dumps({"create_request": {"key": b64(f"k{first + n}")}}) for n in range(500))
            stream.sendall(f"{len(batch):x}\r\n{batch}\r\n".encode())
            response.begin()
            outcomes.update(json.loads(response.readline())["result"].get("cancel_reason") for _ in range(500))
        growth = self.node.memory("VmHWM") - before
        print(dict(outcomes), f"{growth // MB} MB more")
        self.assertEqual(sorted(outcomes.values()), [262_144, 737_856])
        self.assertLess(growth, 400 * MB)
        self.node.gateway().put("k7")
        self.assertEqual(json.loads(response.readline())["result"]["events"][0]["kv"]["key"], b64("k7"))

    def test_fifty_large_lists_that_are_not_read(self):
        gateway = self.node.gateway()
        for number in range(2_000):
            gateway.put(f"k{number}", "x" * 100_000)
        before, request = self.node.memory(), json.dumps({"key": b64("k"), "range_end": b64("l")})
        for _ in range(50):
            connection = http.client.HTTPConnection("127.0.0.1", self.node.port, timeout=TIMEOUT_S)
            self.addCleanup(connection.close)
            connection.request("POST", "/v3/kv/range", request)
            response = connection.getresponse()
            self.assertEqual(response.status, 200)
        growth = self.node.memory() - before
        print(f"{growth // MB} MB more")
        self.assertLess(growth, 100 * MB)
        self.assertEqual(len(json.load(response)["kvs"]), 2_000)
