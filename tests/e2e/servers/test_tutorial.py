"""Follows docs/guides/compose-tutorial.md on three fresh servers, and compares the output with the page's.

The images are assembled from Debian's packages, and get the names of the official ones. VERBOSE=1 prints the output.
"""

import os
import sys
from functools import partial

from quorate_harness import ROOT, TARGET, Failure, until
from servers_case import BINARY, ERRORS, ServersCase, prepare
from servers_site import ip_of

sys.path += [str(ROOT / "tests/e2e" / it) for it in ("guides", "stacks")]

from run_guides import Step, blocks, missing_line
from stack_images import build
from stack_programs import WordPress
from stack_site import HOST

PAGE = ROOT / "docs/guides/compose-tutorial.md"
NAMES = {1: "a", 2: "b", 3: "c"}
IMAGES = {"localhost/wordpress:debian": "wordpress:6", "localhost/mariadb:debian": "mariadb:11"}
PATIENCE_S = 240


def setUpModule() -> None:
    build("wordpress", TARGET / "stack-images")
    prepare()


class Tutorial(ServersCase):
    def rent_servers(self) -> None:
        servers = self.start(len(NAMES), 0)
        (servers.laptop / "bin/quorate").symlink_to(BINARY)
        for machine, name in NAMES.items():
            servers.create(machine, {"etc/hostname": name, "etc/hosts": f"127.0.0.1 localhost {name}\n"})
            with (servers.laptop / "ssh_config").open("a") as config:
                config.write(f"Host {name}.example.com\nHostName {ip_of(machine)}\n")

    def provide_images(self) -> None:
        for archive in build("wordpress", TARGET / "stack-images"):
            self.servers.must("sh", "-c", f"ssh root@a.example.com docker load < {archive}")
        for built, official in IMAGES.items():
            self.servers.on(1, f"docker tag {built} {official}")

    def type_in(self, step: Step) -> bool:
        output = self.servers.must("sh", "-c", step.command.replace("blog.example.com", HOST))
        output = output.replace(HOST, "blog.example.com")
        if os.environ.get("VERBOSE"):
            print(f"$ {step.command}\n{output}", flush=True)
        if line := missing_line(step.sample, output, set()):
            raise Failure(f"the output of line {step.number} lacks `{line}`:\n{output}")
        return True

    def follow(self, steps: list[Step]) -> None:
        for step in steps:
            if step.command.startswith(("quorate app status", "quorate app check")):
                until(step.command, partial(self.type_in, step), PATIENCE_S, interval_s=3, tolerate=(Failure,))
            else:
                self.type_in(step)

    def test_a_post_survives_its_server(self) -> None:
        page = list(blocks(PAGE.read_text()))
        (project,) = (it.lines for it in page if it.language == "yaml")
        setup, deploy, move, failover, check = (it.steps("$ ") for it in page if it.language == "text")
        self.rent_servers()
        (self.servers.laptop / "compose.yaml").write_text("\n".join(project))
        self.follow(setup)
        self.provide_images()
        self.follow(deploy + move)
        self.entry = 2
        until("HTTPS works", lambda: self.request("GET", "/", None, {}), PATIENCE_S, tolerate=ERRORS)
        blog = WordPress(self.request)
        blog.prepare()
        blog.write(1)
        self.servers.power_off(1)
        blog.verify({1})
        self.follow(failover)
        self.servers.boot(1)
        self.follow(check)
