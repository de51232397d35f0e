"""Which instances get the ingress's requests."""

import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection

from promise_case import BINARY, Case, shell, words
from quorate_harness import TIMEOUT_S, Node, form_cluster, free_address, free_port, retry, until
from trace_nodes import ENVIRONMENT
from web_site import HOST, Site


class Ingress(Case):
    def test_a_held_request_is_cancelled_if_its_client_stops_sending(self) -> None:
        site = Site(BINARY, self.directory, self.enterContext(ExitStack()))
        node, go = site.nodes[0], self.directory / "go"
        http = 'https = false, hold = "90s"'
        site.deploy("1", http=http)
        release = shell(f"echo release >> {self.events}; until [ -e {go} ]; do sleep .1; done")
        node.run("app", "apply", site.define("2", f"release = {release}", http))
        self.await_event("release")
        with closing(site.connect(node)) as gone, closing(site.connect(node)) as patient:
            gone.request("POST", "/notes", "gone")
            patient.request("POST", "/notes", "patient")
            time.sleep(1)
            gone.sock.shutdown(socket.SHUT_WR)
            self.assertEqual(gone.sock.recv(100), b"")
            go.touch()
            self.assertEqual(patient.getresponse().status, 200)
        self.assertEqual(site.ask(node, "/notes"), ["patient"])


class Pools(Case):
    """Each node has a loopback address of its own, so that the instances can have the same port."""

    def setUp(self) -> None:
        super().setUp()
        self.port, self.ingress = free_port(), free_address()
        ingress = ["--ingress-http", self.ingress, "--ingress-https", "off"]
        ingress += ["--acme-directory", f"https://{free_address()}"]
        self.nodes = []
        for name, ip, flags in [("a", "127.0.0.2", ingress), ("b", "127.0.0.3", [])]:
            node = Node(BINARY, self.directory / name, "--apps", *flags, listen=f"{ip}:{free_port()}")
            own = {"QUORATE_PROGRAM_NAME": name, "QUORATE_PROGRAM_IP": ip}
            self.nodes.append(self.enterContext(node.start(env=ENVIRONMENT | own)))
        form_cluster(self.nodes)

    def deploy(self, answer: str, *lines: str) -> None:
        script = (
            f"cd $(mktemp -dp {self.directory}); printf {answer} > index.html; echo {answer} >> {self.events}; "
            f"exec python3 -m http.server -b $IP {self.port}"
        )
        http = f'http = {{ port = {self.port}, host = "{HOST}", https = false }}'
        self.apply(self.nodes[0], 'mode = "pool"', f"run = {shell(script)}", http, *lines)

    def ask(self, _: int) -> str:
        with closing(HTTPConnection(self.ingress, timeout=TIMEOUT_S)) as connection:
            connection.request("GET", "/", headers={"Host": HOST})
            return connection.getresponse().read().decode()

    def answers(self) -> set[str]:
        with ThreadPoolExecutor(4) as pool:
            return set(pool.map(self.ask, range(40)))

    def await_answers(self, *expected: str) -> None:
        retry(lambda: self.assertEqual(self.answers(), set(expected)), tolerate=(OSError,))

    def test_a_blue_green_version_gets_no_request_during_its_trial(self) -> None:
        self.deploy("blue")
        self.await_answers("blue")
        began = time.monotonic()
        self.deploy("green", 'update = { strategy = "blue-green", observe = "15s" }')
        until("another version answers", lambda: self.answers() != {"blue"})
        self.assertGreater(time.monotonic() - began, 15)
        self.await_answers("green")

    def test_a_failing_instance_gets_requests_only_if_all_fail(self) -> None:
        check = shell(f"test ! -e {self.directory}/$NAME.ill")
        self.deploy("$NAME", "count = 2", f'health.well = {{ run = {check}, every = "1s", failures = 100 }}')
        self.await_answers("a", "b")
        (self.directory / "a.ill").touch()
        self.await_answers("b")
        self.assertEqual(self.answers(), {"b"})
        (self.directory / "b.ill").touch()
        self.await_answers("a", "b")
        self.assertCountEqual(words(self.events), "ab", "an instance was restarted")
