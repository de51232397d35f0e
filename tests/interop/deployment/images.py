#!/usr/bin/env python3
"""Tests how images are pinned, copied and deleted, with Docker Engine and podman.

    images.py BINARY [unittest's arguments]

It needs root, and runs in namespaces of its own, without a route to the outside.
"""

import os
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

from image_hosts import Engine, Host, Registry, SlowExport
from quorate_harness import BACKUP_KEY, CommandError, Node, form_cluster, until
from quorate_harness.engines import SHARED_STATE
from quorate_harness.namespaces import sandbox

ISOLATED = "QUORATE_IMAGES_DIRECTORY"
BINARY = Path(sys.argv[1]).absolute()
# Long enough for two sweeps.
SWEEPS_S = 12
# More versions than a rollback can reach.
MAX_VERSIONS = 40
LAYER_BYTES = 20_000_000


class Docker(unittest.TestCase):
    kinds = ("docker", "docker", "docker")

    def setUp(self) -> None:
        self.directory = Path(tempfile.mkdtemp(dir=os.environ[ISOLATED]))
        self.registry = self.enterContext(Registry(self.directory))
        self.remote = f"{self.registry.address}/shop"

    def engine(self, name: str, kind: str) -> Engine:
        engine = self.enterContext(Engine(kind, self.directory / f"e{name}", self.registry))
        engine.start()
        return engine

    def cluster(self, last: Path = BINARY) -> list[Host]:
        self.hosts = []
        for name, kind, binary in zip("abc", self.kinds, (BINARY, BINARY, last), strict=True):
            self.hosts.append(self.enterContext(Host(binary, self.directory / name, self.engine(name, kind))).start())
        form_cluster(self.hosts)
        for host in self.hosts:
            host.retry("reg", "put", "formed", "yes")
        return self.hosts

    def publish(self, tag: str, version: str) -> str:
        """Pushes an image from a machine outside the cluster, and returns its ID."""
        if not self.registry.is_running():
            self.registry.start()
        if not hasattr(self, "builder"):
            self.builder = self.engine("x", "docker")
        image = self.builder.build(f"{self.remote}:{tag}", version)
        self.builder.run("push", f"{self.remote}:{tag}")
        return image

    def await_version(self, version: str, app: str = "shop") -> Host:
        def primary() -> Host | None:
            running = (it for it in self.hosts if it.is_running())
            return next((it for it in running if it.running_version(app) == version), None)

        return until(f"version {version} runs", primary, interval_s=0.5, tolerate=(CommandError,))

    def await_images(self, host: Host, expected: set[str]) -> None:
        what = f"{host.data.name} has exactly {expected}"
        until(what, lambda: host.engine.ids() == expected, interval_s=0.5, tolerate=(CommandError,))

    def test_a_rebuilt_image_is_a_new_version_on_every_node(self) -> None:
        a, b, c = self.cluster()
        first = b.engine.build("shop", "1")
        self.assertIn(f"is the image on {b.id[:10]}", a.apply("shop"))
        self.assertEqual([it.engine.ids() for it in self.hosts], [{first}] * 3)
        self.assertIn(f"shop@id:{first}", a.run("app", "show", "shop"))
        self.await_version("1")
        self.assertIn("unchanged", c.apply("shop"))

        c.engine.build("shop", "2")
        self.assertIn(f"the one on {c.id[:10]} is used, because it is the newest", a.apply("shop"))
        self.await_version("2")
        b.engine.build("shop", "3")
        self.assertIn("unchanged", c.apply("shop"))
        self.assertIn("because the command runs there", b.apply("shop"))
        primary = self.await_version("3")

        # The name moves on everywhere, but neither a failover nor a prune follows it.
        for host in self.hosts:
            host.engine.build("shop", "never applied")
            host.engine.run("image", "prune", "--force")
        primary.kill()
        self.await_version("3").run("app", "rollback", "shop")
        self.await_version("2")

    def test_a_layered_image_is_copied_without_its_tags(self) -> None:
        a, b, c = self.cluster()
        own = c.engine.build("shop", "of the user")
        for host, version in ((a, "1"), (b, "2")):
            host.engine.build("base", "0")
            image = host.engine.derive("shop", "base", version)
            self.assertIn("exit 0", host.apply("shop"))
            self.assertTrue(all(image in it.engine.ids() for it in self.hosts))
            self.await_version(version)
        self.assertIn(own, c.engine.run("image", "inspect", "--format={{.Id}}", "shop"))

    def test_a_node_that_was_down_fetches_a_large_image_in_little_memory(self) -> None:
        a, b, c = self.cluster()
        a.engine.build("shop", "1")
        a.apply("shop")
        self.await_version("1")
        c.stop()
        before = [it.memory("VmHWM") for it in (a, b)]
        image = a.engine.build("shop", "2", padding_bytes=200 << 20)
        self.assertIn("exit 0", a.apply("shop"))
        for host, earlier in zip((a, b), before, strict=True):
            self.assertLess(host.memory("VmHWM") - earlier, 50 << 20)
        self.await_version("2")
        a.stop()
        c.start()
        until("the node has the image", lambda: image in c.engine.ids(), interval_s=0.5)
        self.await_version("2")
        self.assertIn("no node that is up has one named `shop`", b.apply("shop"))
        a.start()
        c.retry("app", "move", "shop", c.id)
        until("it runs there", lambda: c.running_version() == "2", tolerate=(CommandError,))

    def test_a_tag_is_followed_and_a_node_stands_in_for_the_registry(self) -> None:
        a, b, c = self.cluster()
        name = f"{self.remote}:7"
        self.publish("7", "1")
        for host in self.hosts:
            host.engine.run("pull", name)
        a.apply(name)
        self.assertIn(f"{name}@sha256:", a.run("app", "show", "shop"))
        self.await_version("1")
        self.assertIn("exit 4", a.apply(f"{self.remote}:8"))

        c.stop()
        image = self.publish("7", "2")
        a.apply(name)
        self.await_version("2")
        self.registry.stop()
        # The tag on this node is the first version's.
        self.assertIn("unchanged", b.apply(name))
        c.start()
        until("the node has the image", lambda: image in c.engine.ids(), interval_s=0.5)
        c.retry("app", "move", "shop", c.id)
        until("it runs there", lambda: c.running_version() == "2", tolerate=(CommandError,))

        a.run("app", "remove", "shop")
        until("the copy is deleted", lambda: image not in c.engine.ids(), interval_s=0.5)
        self.assertTrue(all(it.engine.succeeds("image", "inspect", name) for it in self.hosts))

    def test_a_local_build_is_not_replaced_by_the_registrys_image(self) -> None:
        a, _, _ = self.cluster()
        name = f"{self.remote}:7"
        self.publish("7", "published")
        for version in "12":
            image = a.engine.build(name, version)
            a.apply(name)
            self.assertIn("unchanged", a.apply(name))
            self.assertIn(f"@id:{image}", a.run("app", "show", "shop"))
            self.await_version(version)

    def test_images_that_no_rollback_reaches_are_deleted(self) -> None:
        a, b, _ = self.cluster()
        images = []
        for version in range(MAX_VERSIONS):
            images.append(a.engine.build("shop", str(version)))
            a.apply("shop")
            self.await_version(str(version))
            if not any(images[0] in it.engine.ids() for it in self.hosts):
                break
        else:
            self.fail("the first image is never deleted")
        time.sleep(SWEEPS_S)
        self.assertLessEqual(set(images[-2:]), b.engine.ids())

    def test_a_removal_deletes_only_images_that_nothing_else_needs(self) -> None:
        a, b, c = self.cluster()
        unrelated = b.engine.build("unrelated", "0")
        b.engine.run("create", "--name", "bystander", "--network", "host", unrelated)
        self.publish("1", "pulled")
        a.apply(f"{self.remote}:1", "pulled")
        shared = a.engine.build("shop", "shared")
        for app in ("shop", "twin"):
            a.apply("shop", app)
            self.await_version("shared", app)
        self.await_version("pulled", "pulled")
        c.engine.run("create", "--name", "user", "--network", "host", shared)

        for app in ("shop", "pulled"):
            a.run("app", "remove", app)
        for host, expected in ((a, {shared}), (b, {shared, unrelated}), (c, {shared})):
            self.await_images(host, expected)
        a.run("app", "remove", "twin")
        self.await_images(b, {unrelated})
        time.sleep(SWEEPS_S)
        self.assertNotIn("quorate", a.engine.run("images"))
        self.assertEqual([a.engine.ids(), c.engine.ids()], [{shared}] * 2)
        c.engine.run("rm", "user")
        self.await_images(c, set())

    @unittest.skipUnless("QUORATE_PREVIOUS" in os.environ, "QUORATE_PREVIOUS names no release")
    def test_beside_a_release_only_a_registrys_image_is_pinned(self) -> None:
        a, _, old = self.cluster(last=Path(os.environ["QUORATE_PREVIOUS"]))
        for host in self.hosts:
            host.engine.build("shop", "1")
        self.assertIn("not pinned", a.apply("shop"))
        self.assertIn("unchanged", old.apply("shop"))
        self.await_version("1")
        for host, version in ((a, "2"), (old, "3")):
            image = self.publish("7", version)
            self.assertIn("exit 0", host.apply(f"{self.remote}:7"))
            self.assertTrue(all(image in it.engine.ids() for it in self.hosts))
            self.await_version(version)

    def test_a_backup_brings_a_built_image_back(self) -> None:
        a, b, c = self.cluster()
        # It has no engine, and so reads the image from another node.
        office = self.enterContext(Node(BINARY, self.directory / "office")).start()
        office.join(a)
        a.retry("cluster", "add", "--learner", office.id)
        office.retry("reg", "put", "joined", "yes")
        folder = self.directory / "backups"
        create = ["backup", "create", folder, *BACKUP_KEY]

        b.engine.build("base", "0", padding_bytes=LAYER_BYTES)
        b.engine.derive("shop", "base", "1")
        b.apply("shop")
        self.await_version("1")
        first = b.json(*create)
        self.assertEqual((first["apps"], first["images"]), (["shop"], ["shop"]))
        self.assertGreater(first["stored_bytes"], LAYER_BYTES)

        b.engine.derive("shop", "base", "2")
        b.apply("shop")
        self.await_version("2")
        self.assertLess(b.json(*create)["stored_bytes"], 100_000, "an unchanged layer is not stored again")
        file = self.directory / "all.backup"
        office.run("backup", "create", file, *BACKUP_KEY)

        a.run("app", "stop", "shop")
        for host in self.hosts:
            host.engine.stop()
        self.assertEqual(office.json(*create)["images"], ["shop"], "an unchanged image is not read again")
        lacking = office.attempt(*create, "--full")
        self.assertEqual(lacking.returncode, 1)
        self.assertIn(b"the image `shop` of `shop`: no node that is up has it", lacking.stderr)
        for node in (a, b, c, office):
            node.kill()

        engines = [self.engine(f"new{index}", self.kinds[index]) for index in range(2)]
        self.hosts = [self.enterContext(Host(BINARY, it.home.with_suffix(".data"), it)).start() for it in engines]
        whole, alone = self.hosts
        whole.run("backup", "restore", file, *BACKUP_KEY)
        until("it runs", lambda: whole.running_version() == "2", interval_s=0.5, tolerate=(CommandError,))
        alone.run("cluster", "init")
        alone.retry("backup", "restore", folder, "--id", 3, "--app", "shop", "--yes", *BACKUP_KEY)
        alone.run("app", "start", "shop")
        until("it runs alone", lambda: alone.running_version() == "2", interval_s=0.5, tolerate=(CommandError,))


class Podman(Docker):
    kinds = ("podman", "podman", "podman")

    def test_a_node_waits_while_the_image_is_exported_for_another(self) -> None:
        a, _, _ = self.cluster()
        a.stop()
        slow = self.enterContext(SlowExport(a.engine))
        a.env = {**(a.env or {}), "DOCKER_HOST": slow.url}
        a.start()
        a.retry("reg", "put", "restarted", "yes")
        image = a.engine.build("shop", "1")
        self.assertIn("exit 0", a.apply("shop"))
        self.assertTrue(slow.busy_until, "nothing was exported")
        self.assertEqual([it.engine.ids() for it in self.hosts], [{image}] * 3)


class Mixed(Docker):
    kinds = ("podman", "docker", "podman")


def main() -> None:
    if ISOLATED in os.environ:
        unittest.main(argv=[sys.argv[0], *sys.argv[2:]], verbosity=2)
    namespaces = sandbox("net", hide=SHARED_STATE)
    with tempfile.TemporaryDirectory() as directory:
        env = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        done = subprocess.run([*namespaces, sys.executable, *sys.argv], env=env | {ISOLATED: directory}, check=False)
    sys.exit(done.returncode)


if __name__ == "__main__":
    main()
