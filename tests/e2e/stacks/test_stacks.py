"""What the manual promises about Compose stacks, with busybox in place of real programs.

QUORATE=BINARY [ENGINE=podman] PYTHONPATH=tests/harness python3 -m unittest discover -s tests/e2e/stacks
"""

import json
import os
import shutil
import signal
import socket
import subprocess
import time
import unittest
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from urllib.request import Request, urlopen

from quorate_harness import until
from stack_site import StackSite, ip_of, lan, prepare, request, write_busybox_image

BINARY = Path(os.environ["QUORATE"]).resolve()
ENGINE = os.environ.get("ENGINE", "docker")
# The site reads and writes the file in the query, and asks `db` for its rows.
CGI = b"""#!/bin/sh
echo
case $REQUEST_METHOD$QUERY_STRING in
GETdb) wget -qO- http://db:5432/rows ;;
GET*) cat "$QUERY_STRING" ;;
*) head -c "$CONTENT_LENGTH" > "$QUERY_STRING" && echo stored ;;
esac
"""
WEB = 'trap exit TERM; echo "web $VERSION"; [ "$VERSION" != broken ] || exit 3; httpd -f -p 8000 -h /www & wait'
DB = 'trap exit TERM; [ -e /rows/rows ] || echo "rows of $PROJECT" > /rows/rows; httpd -f -p 5432 -h /rows & wait'
SHOP = """
services:
  web:
    image: localhost/web:1
    restart: always
    container_name: ${COMPOSE_PROJECT_NAME}-site
    ports: ["8080:8000"]
    env_file: web.env
    environment: {VERSION: "${VERSION}", DB_PASSWORD: "${PASSWORD}"}
    volumes: ["uploads:/uploads", "/anonymous", "./data:/data", "./web.conf:/etc/web.conf:ro", "cache:/cache"]
    secrets: [token]
    configs: [motd]
    depends_on: {db: {condition: service_healthy}, init: {condition: service_completed_successfully}}
  worker:
    image: localhost/web:1
    command: [sh, -c, "trap exit TERM; sleep 9999 & wait $$!"]
    volumes: ["uploads:/shared"]
  init:
    image: localhost/db:1
    command: [echo, initialized]
  db:
    image: localhost/db:1
    environment: {PROJECT: "${COMPOSE_PROJECT_NAME}"}
    healthcheck: {test: "wget -qO- http://localhost:5432/rows", interval: 1s}
volumes: {uploads: , cache: }
secrets: {token: {environment: TOKEN}}
configs: {motd: {file: ./motd}}
"""
PASSWORD = "correct-horse-battery"
TOKEN = "token-of-the-shop"
PATHS = ["/uploads/a", "/anonymous/a", "/data/a", "/image/a"]


def setUpModule() -> None:
    prepare()


class Stacks(unittest.TestCase):
    def setUp(self) -> None:
        self.site = self.new_site(self._testMethodName[5:40])

    def new_site(self, name: str) -> StackSite:
        machines = self.enterContext(lan(f"stacks-{name}"))
        site = StackSite(machines, BINARY, ENGINE)
        self.addCleanup(site.close)
        files = {"/www/index.html": b"home", "/www/cgi-bin/file": CGI, "/uploads/seed": b"from the image"}
        directories = {"/uploads": None, "/anonymous": None, "/image": None, "/cache": None}
        web = {"Cmd": ["sh", "-c", WEB], "User": "1000", "Volumes": {"/image": {}}}
        db = {"Cmd": ["sh", "-c", DB], "Volumes": {"/rows": {}}}
        image = machines.home / "image.tar"
        site.load_image(1, write_busybox_image(image, ["localhost/web:1"], web, directories | files, 1000))
        site.load_image(1, write_busybox_image(image, ["localhost/db:1"], db, {}))
        return site

    def project(self, name: str = "shop", text: str = SHOP, version: str = "1") -> Path:
        directory = self.site.lan.home / name
        (directory / "data").mkdir(parents=True, exist_ok=True)
        os.chown(directory / "data", 1000, 1000)
        files = {
            "compose.yaml": text,
            ".env": f"VERSION={version}\nPASSWORD={PASSWORD}\nTOKEN={TOKEN}\n",
            "web.env": "PRICE='5$'\n",
            "web.conf": "first",
            "motd": "welcome",
        }
        for file, contents in files.items():
            (directory / file).write_text(contents)
        return directory

    def deploy(self, directory: Path, *options: str) -> str:
        return self.site.must(1, "deploy", *options, cwd=directory)

    def refusal(self, directory: Path, *options: str) -> str:
        done = self.site.attempt(1, "deploy", *options, cwd=directory)
        self.assertNotEqual(done.returncode, 0, done.stdout)
        return done.stderr

    def read(self, path: str, machine: int = 1, host: str = "shop.test", port: int = 80) -> str:
        return request(machine, "GET", f"/cgi-bin/file?{path}", None, {"Host": host}, port)[1].decode().strip()

    def write(self, path: str, text: str, machine: int = 1, port: int = 80) -> None:
        answer = request(machine, "POST", f"/cgi-bin/file?{path}", text.encode(), {}, port)
        self.assertEqual(answer, (200, b"stored\n"), path)

    def ids(self, machine: int) -> dict[str, str]:
        return {service: it["Id"] for service, it in self.site.containers(machine, "shop").items()}

    def test_all_data_fails_over_and_two_stacks_stay_apart(self) -> None:
        site = self.site
        said = self.deploy(self.project(), "--host", "shop.test", "--exclude", "cache")
        self.assertIn("not replicated: the excluded volume `cache`", said)
        self.deploy(self.project("wiki"), "--host", "wiki.test")
        for path in [*PATHS, "/cache/a"]:
            self.write(path, path)
        self.assertEqual(self.read("/uploads/a", host="wiki.test"), "")
        primary = site.primary("shop")
        site.primary("wiki")
        with self.assertRaises(OSError):
            socket.create_connection((ip_of(primary), 8080), 2).close()
        self.assertIn("excluded volume `cache`", site.must(1, "app", "check", "shop"))
        self.assertEqual(
            {it["HostConfig"]["RestartPolicy"]["Name"] or "no" for it in site.containers(primary, "shop").values()},
            {"no"},
        )
        standby = site.other_than(primary)
        found = subprocess.run(
            [
                "grep",
                "-rl",
                "-e",
                PASSWORD,
                "-e",
                TOKEN,
                site.data(standby) / "apps/shop",
                *site.data(standby).glob("[!a]*"),
            ],
            capture_output=True,
            check=False,
        )
        self.assertEqual(found.stdout, b"")
        site.kill(primary)
        site.primary("shop", standby, standbys=1)
        expected = {path: path for path in PATHS} | {
            "/cache/a": "",
            "/uploads/seed": "from the image",
            "/etc/web.conf": "first",
            "/motd": "welcome",
            "/run/secrets/token": TOKEN,
            "db": "rows of shop",
        }
        self.assertEqual({path: self.read(path, standby) for path in expected}, expected)
        self.assertEqual(self.read("db", standby, "wiki.test"), "rows of wiki")
        self.assertEqual(
            site.must(standby, "app", "exec", "shop", "--service", "worker", "--", "cat", "/shared/a"), "/uploads/a"
        )
        self.assertEqual(site.must(standby, "app", "exec", "shop", "--", "sh", "-c", "echo $PRICE"), "5$\n")
        site.start(primary)
        site.primary("shop")
        until("its old containers are gone", lambda: site.containers(primary, "shop") == {})

    def test_a_deploy_replaces_only_what_has_changed(self) -> None:
        site = self.site
        shop = self.project()
        self.deploy(shop, "--host", "shop.test")
        primary = site.primary("shop")
        self.assertIn("nothing to deploy", self.deploy(shop))
        self.write("/uploads/a", "before")

        def replaced(change: Callable[[], object]) -> set[str]:
            before = site.containers(primary, "shop")
            change()
            after = site.containers(primary, "shop")
            started = {
                name for name, it in after.items() if it["State"]["StartedAt"] != before[name]["State"]["StartedAt"]
            }
            return started - {"init"}

        self.assertEqual(replaced(lambda: self.deploy(self.project(version="2"))), {"web"})
        (shop / "web.conf").write_text("second")
        self.assertEqual(replaced(lambda: self.deploy(shop)), {"web"})
        self.assertEqual(self.read("/etc/web.conf"), "second")

        def fail() -> None:
            said = self.refusal(self.project(version="broken"))
            self.assertIn("`web` keeps exiting, last with code 3", said)
            self.assertIn("web | web broken", said)

        self.assertEqual(replaced(fail), {"web"})
        self.assertEqual(self.read("/etc/web.conf"), "second")
        self.assertEqual(replaced(lambda: site.must(1, "app", "rollback", "shop", "1", "--wait")), {"web"})
        self.assertEqual(self.read("/etc/web.conf"), "first")
        self.assertEqual(replaced(lambda: site.must(2, "app", "restart", "shop", "--service", "worker")), {"worker"})
        self.deploy(self.project(version="3"))
        self.write("/uploads/a", "after")
        site.must(primary, "app", "restore", "shop", "--before-deploy", "--yes")
        until("the restore is served", lambda: self.read("/uploads/a") == "before")

    def test_commands_and_reports_know_the_services(self) -> None:
        site = self.site
        more = """x-quorate:
  host: shop.test
  release: "wget -qO- http://db:5432/rows >> /uploads/released"
  jobs: {tick: {schedule: "* * * * *", service: db, run: [sh, -c, "echo $$QUORATE_JOB of $$PROJECT"]}}
  tcp: [{listen: 15432, service: db, port: 5432}]
  routes: [{path: /db, service: db, port: 5432, strip_path: true}]
"""
        # Podman stops a container before it removes it by force, and `db` then exits with 0.
        text = SHOP.replace("\n  db:\n", "\n  db:\n    restart: always\n") + more
        self.deploy(self.project(text=text))
        self.deploy(self.project(text=text, version="2"))
        primary = site.primary("shop")
        other = site.other_than(primary)
        self.assertEqual(self.read("/uploads/released"), "rows of shop")
        self.assertEqual(request(other, "GET", "/rows", None, {}, 15432), (200, b"rows of shop\n"))
        self.assertEqual(request(other, "GET", "/db/rows", None, {}), (200, b"rows of shop\n"))
        self.assertIn("web | web 2", site.must(other, "logs", cwd=site.lan.home / "shop"))
        namesake = site.lan.home / "another" / "shop"
        namesake.mkdir(parents=True)
        (namesake / "compose.yaml").write_text(text)
        refusal = site.attempt(other, "restore", "--before-deploy", "--yes", cwd=namesake).stderr
        self.assertIn("no application was deployed from this directory", refusal)
        self.assertEqual(site.attempt(other, "app", "logs", "shop", "--service", "web").stdout, "web 1\nweb 2\n")
        self.assertIn("`db`, `init`, `web`, `worker`", site.attempt(1, "app", "logs", "shop", "--service", "x").stderr)
        done = site.attempt(
            other, "app", "exec", "shop", "--service", "init", "--", "sh", "-c", "cat; exit 7", text="in"
        )
        self.assertEqual((done.returncode, done.stdout), (7, "in"))

        def services() -> dict[str, tuple[str, int]]:
            all_ = site.status_of(other, "shop")["deployment"]["services"]
            return {it["name"]: (it["state"], it["restarts"]) for it in all_}

        site.attempt(other, "app", "exec", "shop", "--service", "worker", "--", "killall", "-KILL", "sleep")
        expected = {"db": ("running", 0), "init": ("completed", 0), "web": ("running", 0), "worker": ("running", 1)}
        until("the worker is restarted", lambda: services() == expected)
        until("the services are measured", lambda: "worker" in site.must(other, "app", "usage", "shop"))
        with site.lan.inside(primary):
            headers = site.headers(primary)
            metrics = urlopen(Request("http://127.0.0.1:4480/metrics", headers=headers)).read().decode()
        self.assertIn('quorate_stack_service_restarts_total{app="shop",service="worker"} 1', metrics)
        self.assertIn('quorate_stack_service_memory_bytes{app="shop",service="db"}', metrics)
        until(
            "the job has run",
            lambda: "tick of shop" in site.attempt(1, "app", "logs", "shop", "--job", "tick").stdout,
            90,
        )
        site.ask_engine(primary, "DELETE", f"/containers/{self.ids(primary)['db']}?force=true")
        until("the stack has a database again", lambda: self.read("db") == "rows of shop", 90)

    def test_a_failed_release_command_fails_the_deploy(self) -> None:
        site = self.site
        self.deploy(self.project(), "--host", "shop.test")
        broken = self.project(text=SHOP + 'x-quorate: {release: "exit 3"}', version="2")
        self.assertIn("exited with code 3", self.refusal(broken))
        listed = site.ask_engine(site.primary("shop"), "GET", "/containers/json?all=true")
        self.assertEqual([it for it in listed if it["Labels"].get("com.docker.compose.oneoff") == "True"], [])

    def test_bad_input_leaves_the_old_version_serving(self) -> None:
        site = self.site
        with_port = SHOP.replace('"8080:8000"', '"8080:8000", "2222:22"')
        shop = self.project(text=with_port)
        self.deploy(shop, "--host", "shop.test")
        primary = site.primary("shop")
        before = self.ids(primary)
        for text, message in [
            (SHOP.replace("restart:", "restrat:"), "restrat"),
            (SHOP + "  - [", "yaml"),
            (SHOP.replace("${PASSWORD}", "${PASSWROD}"), "`PASSWROD` without a value"),
            (SHOP.replace("${PASSWORD}", "${PASSWROD:?set it}"), "PASSWROD"),
            (SHOP.replace("localhost/db:1", "localhost/db:2"), "cannot pull `localhost/db:2`"),
            (SHOP.replace("web.env", "no.env"), "no.env"),
            (SHOP + "networks: {default: {external: true, name: proxy}}", "there is no network `proxy`"),
            (SHOP + "x-quorate: {release: {service: app, run: x}}", "there is no service `app`"),
        ]:
            self.assertIn(message, self.refusal(self.project(text=text)))
        self.assertIn(
            "`shop` already has port 2222/tcp", self.refusal(self.project("wiki", with_port), "--host", "wiki.test")
        )
        self.assertIn(
            "is the stack that serves shop.test", self.refusal(self.project("other/shop"), "--host", "wiki.test")
        )
        self.assertIn("on which the ingress listens", self.refusal(self.project("wiki", SHOP.replace("8080:", "80:"))))
        site.socket_of(site.other_than(primary) if primary != 3 else 2).rename(site.lan.home / "away")
        self.assertIn("cannot connect to a container engine", self.refusal(self.project(version="2")))
        self.assertEqual(self.ids(primary), before)
        self.assertEqual(self.read("db"), "rows of shop")

    def test_a_lost_lease_kills_the_services_while_the_engine_hangs(self) -> None:
        site = self.site
        self.deploy(self.project(), "--host", "shop.test")
        primary = site.primary("shop")

        def processes(*names: bytes) -> list[int]:
            found = []
            for process in Path("/proc").glob("[0-9]*"):
                with suppress(OSError):
                    command = (process / "cmdline").read_bytes()
                    if (
                        any(name in command for name in names)
                        and str(site.socket_of(primary).parent).encode() in (process / "environ").read_bytes() + command
                    ):
                        found.append(int(process.name))
            return found

        def services() -> list[Path]:
            lists = Path("/proc").glob("[0-9]*/cgroup")
            found = []
            for path in lists:
                with suppress(OSError):
                    if (
                        group in path.read_text()
                        and "conmon" not in path.read_text()
                        and path.with_name("cmdline").read_bytes()
                    ):
                        found.append(path)
            return found

        group = site.containers(primary, "shop")["db"]["HostConfig"]["CgroupParent"]
        self.assertGreaterEqual(len(services()), 3)
        engine = [
            it
            for it in processes(b"dockerd\0", b"containerd", b"podman\0", b"conmon")
            if b"bash" not in Path(f"/proc/{it}/cmdline").read_bytes()
        ]
        for process in engine:
            os.kill(process, signal.SIGSTOP)
        site.lan.split(primary)
        other = site.other_than(primary)

        def has_moved() -> bool:
            instances = site.status_of(other, "shop")["instances"]
            return any(it.get("token") and it["node"] != site.ids[primary] for it in instances)

        until("another node has the lock", has_moved, interval_s=0.05)
        self.assertEqual(services(), [])
        site.primary("shop", other, standbys=1)
        for process in engine:
            os.kill(process, signal.SIGCONT)
        time.sleep(3)
        for container in site.containers(primary, "shop").values():
            site.ask_engine(primary, "POST", f"/containers/{container['Id']}/start")
        self.assertEqual(services(), [])
        site.lan.heal(primary)
        site.primary("shop")
        site.must(other, "app", "move", "shop", site.ids[primary])
        until("it is back", lambda: site.primary("shop") == primary)
        self.assertEqual(self.read("db"), "rows of shop")

    def test_a_stack_moves_in_fails_over_is_restored_and_moves_out(self) -> None:
        site = self.site
        shop = self.project(text=SHOP.replace("{environment: TOKEN}", "{file: ./motd}"))
        site.compose(1, shop, "up", "--detach")
        until("Compose serves it", lambda: self.read("db", port=8080) == "rows of shop", tolerate=(OSError,))
        site.compose(1, shop, "exec", "-T", "db", "sh", "-c", "echo original rows > /rows/rows")
        for path in PATHS:
            self.write(path, path, port=8080)
        expected = {path: path for path in PATHS} | {"db": "original rows", "/etc/web.conf": "first"}

        def check(machine: int, port: int = 80) -> None:
            until("it serves", lambda: self.read("db", machine, port=port), tolerate=(OSError,))
            self.assertEqual({path: self.read(path, machine, port=port) for path in expected}, expected)

        self.assertIn("--take-over", self.refusal(shop, "--host", "shop.test"))
        check(1, 8080)
        self.deploy(shop, "--host", "shop.test", "--take-over")
        check(2)
        self.assertIn("already has data", self.refusal(shop, "--take-over"))
        self.write("/data/a", "changed")
        self.assertEqual((shop / "data/a").read_text(), "/data/a")
        self.assertEqual(site.primary("shop"), 1)
        site.kill(1)
        expected["/data/a"] = "changed"
        site.primary("shop", 2, standbys=1)
        check(2)
        site.start(1)
        site.primary("shop")
        if ENGINE == "docker":
            self.assertEqual(site.compose(1, shop, "ps", "--quiet"), "")
        passphrase = site.lan.home / "passphrase"
        passphrase.write_text("a passphrase for tests")
        backup = site.lan.home / "shop.backup"
        site.must(2, "backup", "create", backup, "--passphrase-file", passphrase)

        self.site = site = self.new_site("restored")
        said = site.must(1, "backup", "restore", backup, "--app", "shop", "--passphrase-file", passphrase, "--yes")
        self.assertNotIn("quorate deploy", said)
        site.primary("shop")
        check(3)
        site.must(1, "app", "stop", "shop")
        out = site.lan.home / "out"
        site.must(1, "app", "export", "shop", out)
        shutil.rmtree(shop)
        site.compose(1, out, "up", "--detach")
        check(1, 8080)
        self.assertEqual(
            json.loads(site.compose(1, out, "config", "--format", "json"))["services"]["web"]["restart"], "always"
        )

    def test_a_take_over_never_replaces_data(self) -> None:
        site = self.site
        shop = self.project(text=SHOP.replace("{environment: TOKEN}", "{file: ./motd}"))
        site.compose(1, shop, "--project-name", "old", "up", "--detach")
        self.assertIn("COMPOSE_PROJECT_NAME=old", self.refusal(shop, "--take-over"))
        site.compose(1, shop, "--project-name", "old", "down")
        self.assertIn("neither containers nor volumes", self.refusal(shop, "--take-over"))
        site.compose(1, shop, "up", "--detach")
        (shop / "data/photo").write_text("a photo")
        self.deploy(shop, "--host", "shop.test", "--take-over")
        (shop / "data/photo").rename(shop / "data/default")
        self.deploy(shop)
        self.assertEqual(self.read("/data/photo"), "a photo")
        self.write("/uploads/a", "later")
        site.must(1, "app", "remove", "shop")
        for _ in range(2):
            self.refusal(shop, "--host", "shop.test", "--take-over")
        site.compose(1, shop, "stop")
        self.assertIn("its data is still there", self.refusal(shop, "--host", "shop.test"))
        self.deploy(shop, "--host", "shop.test", "--name", "shop")
        self.assertEqual(self.read("/uploads/a"), "later")
        self.write("/data/log", "a line")
        self.write("/data/default", "theirs")
        (shop / "data/default").write_text("changed")
        self.assertIn("--overwrite ./data/default", self.refusal(shop))
        self.assertEqual(self.read("/data/default"), "theirs")
        self.deploy(shop, "--overwrite", "./data")
        self.assertEqual([self.read("/data/default"), self.read("/data/log")], ["changed", "a line"])

    def test_the_site_outlasts_a_prune_and_a_broken_worker(self) -> None:
        site = self.site
        more = """    healthcheck: {test: "test ! -e /shared/broken", interval: 1s, retries: 1}
  beat: {image: "localhost/db:1", depends_on: {worker: {condition: service_healthy}}}
  init:"""
        self.deploy(self.project(text=SHOP.replace("  init:\n", more + "\n")), "--host", "shop.test")
        primary = site.primary("shop")
        before = self.ids(primary)
        site.ask_engine(primary, "DELETE", f"/containers/{before.pop('init')}")
        self.write("/uploads/broken", "yes")
        until("the worker is unhealthy", lambda: "unhealthy" in site.attempt(1, "app", "status", "shop").stdout)
        self.assertEqual(self.ids(primary), before)
        site.must(1, "app", "move", "shop", site.ids[site.other_than(primary)])
        until("it has moved", lambda: site.primary("shop") != primary)
        self.assertEqual(self.read("db"), "rows of shop")

    def test_a_later_deploy_has_the_same_inputs(self) -> None:
        site = self.site
        photos = site.lan.home / "photos"
        photos.mkdir()
        (photos / "a").write_text("a photo")
        shop = self.project(text=SHOP.replace('"/anonymous"', f'"{photos}:/photos"'))
        (shop / "live.env").write_text((shop / ".env").read_text().replace(PASSWORD, "live"))
        site.must(3, "deploy", "--host", "shop.test", "--env-file", "live.env", "--replicate", photos, cwd=shop)
        self.assertEqual(site.primary("shop"), 3)
        self.assertEqual(self.read("/photos/a"), "a photo")
        self.assertIn("nothing to deploy", self.deploy(shop))
        self.assertIn("--name shop", self.refusal(self.project("other/shop"), "--env-file", ".env"))
        with_password = SHOP + "x-quorate: {release: 'migrate ${PASSWORD}'}"
        self.assertIn("`$$NAME`", self.refusal(self.project(text=with_password)))
