"""Stops and restarts of containers, their names, and what standbys check of their machines.

QUORATE=BINARY [ENGINE=podman] PYTHONPATH=tests/harness python3 -m unittest discover -s tests/e2e/stacks -p test_lifecycle.py
"""

import json
import os
import socket
import time
import unittest
from pathlib import Path
from typing import Any

from quorate_harness import until
from stack_site import StackSite, ip_of, lan, prepare, write_busybox_image

BINARY = Path(os.environ["QUORATE"]).resolve()
ENGINE = os.environ.get("ENGINE", "docker")
IMAGE = "localhost/tools:1"
SERVE = "trap exit TERM; httpd -f -p 80 -h /tmp & wait"
# It needs 14 seconds to save, and writes all the while.
SAVE = (
    "save() { for n in $(seq 14); do head -c 300000 /dev/zero >> $1/dump; sleep 1; done; echo saved >> $1/log; exit; }; "
    'trap "save $1" TERM; httpd -f -p 80 -h /tmp & wait'
)


def setUpModule() -> None:
    prepare()


def shell(script: str, *arguments: str) -> list[str]:
    return ["sh", "-c", script.replace("$", "$$"), "sh", *arguments]


def service(**settings: Any) -> dict[str, Any]:
    return {"image": IMAGE, **settings}


class Lifecycle(unittest.TestCase):
    def setUp(self) -> None:
        machines = self.enterContext(lan(f"lifecycle-{self._testMethodName[5:30]}"))
        self.site = StackSite(machines, BINARY, ENGINE)
        self.addCleanup(self.site.close)
        config = {"Cmd": ["sh", "-c", SERVE]}
        self.site.load_image(1, write_busybox_image(machines.home / "image.tar", [IMAGE], config, {}))

    def project(self, services: dict[str, Any], name: str = "wiki", **more: Any) -> Path:
        directory = self.site.lan.home / name
        directory.mkdir(exist_ok=True)
        model = {"services": services, "volumes": {"pages": {}}, **more}
        (directory / "compose.yaml").write_text(json.dumps(model))
        return directory

    def deploy(self, directory: Path, *options: str) -> int:
        self.site.must(1, "deploy", *options, cwd=directory)
        return self.site.primary(directory.name)

    def refusal(self, *words: str, cwd: Path | None = None) -> str:
        done = self.site.attempt(1, *words, cwd=cwd)
        self.assertNotEqual(done.returncode, 0, done.stdout)
        return done.stderr

    def run_in(self, name: str, script: str) -> str:
        return self.site.must(1, "app", "exec", "wiki", "--service", name, "--", "sh", "-c", script).strip()

    def states(self) -> dict[str, str]:
        return {it["name"]: it["state"] for it in self.site.status_of(1, "wiki")["deployment"]["services"]}

    def restart(self, *options: str) -> None:
        self.site.must(1, "app", "restart", "wiki", *options)

    def own_containers(self, machine: int) -> list[dict[str, Any]]:
        listed = self.site.ask_engine(machine, "GET", "/containers/json?all=true")
        return [it for it in listed if any(label.startswith("quorate.") for label in it["Labels"])]

    def assert_cannot_start(self, machine: int) -> None:
        self.assertNotEqual(self.own_containers(machine), [])
        for container in self.own_containers(machine):
            self.site.ask_engine(machine, "POST", f"/containers/{container['Id']}/start")
        until("none runs", lambda: all(it["State"] != "running" for it in self.own_containers(machine)), 10)

    def test_containers_stay_until_the_stack_is_restored_moves_or_is_removed(self) -> None:
        site = self.site
        services = {"web": service(volumes=["pages:/pages"], depends_on=["search"]), "search": service()}
        primary = self.deploy(self.project(services))
        self.run_in("search", "echo index > /tmp/own")

        def has_index() -> bool:
            return self.run_in("web", "wget -qO- http://search/own 2> /dev/null || true") == "index"

        self.restart("--wait")
        self.assertTrue(has_index())
        self.assertEqual(site.primary("wiki"), primary)

        services["web"]["environment"] = {"THEME": "dark"}
        self.deploy(self.project(services))
        self.assertTrue(has_index())
        site.must(primary, "app", "restore", "wiki", "--before-deploy", "--yes")
        site.primary("wiki")
        self.assertFalse(has_index())

        other = site.other_than(primary)
        site.must(1, "app", "move", "wiki", site.ids[other], "--wait")
        until("the old containers are gone", lambda: not self.own_containers(primary))
        site.must(1, "app", "stop", "wiki")
        self.assert_cannot_start(other)
        site.must(1, "app", "remove", "wiki")
        until("the last containers are gone", lambda: not self.own_containers(other))

    def test_an_image_keeps_its_container_and_gets_each_runs_token(self) -> None:
        site = self.site
        script = (
            'echo "$QUORATE_TOKEN" >> /tmp/tokens; echo "tokens:" $(cat /tmp/tokens); trap exit TERM; sleep 9999 & wait'
        )
        file = site.lan.home / "wiki.toml"
        args = json.dumps(["sh", "-c", script])
        file.write_text(f'name = "wiki"\nimage = "{IMAGE}"\nargs = {args}\nplace.nodes = ["{site.ids[1]}"]\n')
        site.must(1, "deploy", file)

        def runs() -> list[list[str]]:
            lines = site.must(1, "app", "logs", "wiki").splitlines()
            return [it.split("tokens:")[1].split() for it in lines if "tokens:" in it]

        site.must(1, "app", "stop", "wiki")
        self.assert_cannot_start(1)
        site.must(1, "app", "start", "wiki", "--wait")
        until("it has run again", lambda: len(runs()) == 2)
        site.kill(1)
        site.start(1)
        until("it has run after the power cut", lambda: site.primary("wiki", standbys=0) and len(runs()) == 3, 120)
        tokens = [int(it) for it in runs()[-1]]
        self.assertEqual((len(tokens), tokens), (3, sorted(set(tokens))))
        site.must(1, "app", "remove", "wiki")
        until("the container is gone", lambda: not self.own_containers(1))

    def test_a_program_that_is_saving_outlasts_its_stop_within(self) -> None:
        site = self.site
        saved = site.srv_of(1)
        file = site.lan.home / "wiki.toml"
        plain = SAVE.replace("httpd -f -p 80 -h /tmp", "sleep 9999")
        for count, (kind, path) in enumerate([("run", "/srv"), ("args", "/saved")], 1):
            lines = ['name = "wiki"', 'stop_within = "3s"', f'place.nodes = ["{site.ids[1]}"]']
            lines.append(f"{kind} = {json.dumps(['sh', '-c', plain, 'sh', path])}")
            lines += [f'image = "{IMAGE}"', 'mounts = ["/srv:/saved"]'] if kind == "args" else []
            file.write_text("\n".join(lines))
            site.must(1, "deploy", file)
            self.assertNotIn("killed", site.must(1, "app", "stop", "wiki"))
            self.assertEqual((saved / "log").read_text(), "saved\n" * count)

    def test_a_service_runs_its_hook_and_saves_before_its_database_stops(self) -> None:
        hook = {"command": shell("wget -qO- http://db/name >> /pages/log; echo $WORD >> /pages/log")}
        cache = service(
            command=shell(SAVE, "/pages"),
            volumes=["pages:/pages"],
            depends_on=["db"],
            pre_stop=[hook | {"environment": {"WORD": "hook"}}],
        )
        services = {"cache": cache, "db": service(command=shell(f"echo db > /tmp/name; {SERVE}"))}
        self.deploy(self.project(services))
        self.restart("--wait")
        self.assertEqual(self.run_in("cache", "cat /pages/log").split(), ["db", "hook", "saved"])

        # The container that a deploy replaces has the hook of its own version.
        del cache["pre_stop"]
        self.deploy(self.project(services))
        self.assertEqual(self.run_in("cache", "cat /pages/log").split(), ["db", "hook", "saved"] * 2)

    def test_a_stopped_container_stays_stopped_and_a_crashed_one_returns(self) -> None:
        site = self.site
        crashes = "while [ ! -e /tmp/crash ]; do sleep 0.2; done; rm /tmp/crash; exit 1"
        services = {
            "web": service(restart="always", expose=[80], command=shell(f"echo > /tmp/index.html; {SERVE}")),
            "tunnel": service(container_name="exit", command=shell(f"trap exit TERM; {crashes}")),
            "fetch": service(network_mode="container:exit"),
        }
        checks: dict[str, Any] = {"x-quorate": {"host": "shop.test", "ready": "/", "check": {"every": "1s"}}}
        primary = self.deploy(self.project(services, **checks))
        web = site.containers(primary, "wiki")["web"]["Id"]
        site.ask_engine(primary, "POST", f"/containers/{web}/stop")
        until("the status has it", lambda: self.states()["web"] == "stopped")
        time.sleep(6)
        self.assertFalse(site.containers(primary, "wiki")["web"]["State"]["Running"])
        site.ask_engine(primary, "POST", f"/containers/{web}/start")
        until("it runs again", lambda: self.states()["web"] == "running")

        started = site.containers(primary, "wiki")["fetch"]["State"]["StartedAt"]
        self.run_in("tunnel", "touch /tmp/crash")
        until("both restart", lambda: site.containers(primary, "wiki")["fetch"]["State"]["StartedAt"] != started)
        self.assertEqual(self.run_in("fetch", "wget -qO- http://web/ && echo reached"), "reached")

    def test_names_and_subnets_pass_from_a_project_to_its_stack_and_back(self) -> None:
        site = self.site
        inner = {"name": "backbone", "ipam": {"config": [{"subnet": "10.77.3.0/24"}]}}
        web = service(
            container_name="front", volumes=["pages:/pages"], networks={"inner": {"ipv4_address": "10.77.3.9"}}
        )
        wiki = self.project({"web": web}, networks={"inner": inner})
        site.compose(1, wiki, "up", "--detach")
        self.assertEqual(self.deploy(wiki, "--take-over"), 1)

        def front() -> tuple[str, bool, str]:
            found = site.ask_engine(1, "GET", "/containers/front/json")
            address = found["NetworkSettings"]["Networks"]["backbone"]["IPAddress"]
            return found["Id"], "quorate.stack" in found["Config"]["Labels"], address

        first = front()
        self.assertEqual(first[1:], (True, "10.77.3.9"))
        self.restart("--wait")
        self.assertEqual(front(), first)

        same_container = self.project({"web": service(container_name="front")}, "blog")
        self.assertIn("`wiki` also has a container called `front`", self.refusal("deploy", cwd=same_container))
        joins = {"inner": {"name": "backbone", "external": True}}
        linked = self.project({"web": service(networks=["inner"])}, "blog", networks=joins)
        self.assertIn("`wiki` also uses the network `backbone`", self.refusal("deploy", cwd=linked))

        site.must(1, "app", "stop", "wiki")
        site.compose(1, wiki, "up", "--detach", "--force-recreate")
        self.assertEqual(front()[1:], (False, "10.77.3.9"))

    def test_a_standby_that_lacks_something_gets_no_move_and_no_failover(self) -> None:
        site = self.site
        for settings, expected in [
            ({"ports": [f"{ip_of(1)}:7000:80"]}, f"{ip_of(1)}, which is not an address of this machine"),
            ({"devices": ["/dev/scanner:/dev/scanner"]}, "there is no device /dev/scanner"),
        ]:
            self.assertIn(expected, self.refusal("deploy", cwd=self.project({"web": service(**settings)})))

        for machine in site.lan.machines:
            (site.srv_of(machine) / "keys").mkdir()
        web = service(volumes=["pages:/pages", "/srv/keys:/keys:ro"], ports=["7000:80", "7001:81/udp"])
        primary = self.deploy(self.project({"web": web}))
        lacking, other = [it for it in site.lan.machines if it != primary]

        def is_reported(text: str) -> bool:
            return text in site.attempt(other, "app", "status", "wiki").stdout

        with site.lan.inside(lacking), socket.create_server(("", 7000)):
            until("the port is reported", lambda: is_reported("another process has the port 7000/tcp"))
        (site.srv_of(lacking) / "keys").rmdir()
        until("the path is reported", lambda: is_reported("it mounts /srv/keys"))
        self.refusal("app", "check", "wiki")
        self.assertIn("could not start `wiki`", self.refusal("app", "move", "wiki", site.ids[lacking]))
        self.assertEqual(site.primary("wiki"), primary)
        site.kill(primary)
        until("it has failed over", lambda: site.primary("wiki", other, standbys=0) == other, 120)
        self.assertEqual(self.own_containers(lacking), [])

    def test_a_recovery_may_take_longer_than_its_health_check_allows(self) -> None:
        recovers = f"rm -f /tmp/up; [ ! -e /pages/used ] || sleep $1; touch /pages/used /tmp/up; {SERVE}"
        check = {"test": "test -e /tmp/up", "interval": "1s", "retries": 2}

        def database(seconds: int) -> dict[str, Any]:
            script = recovers.replace("/used", f"/used-{seconds}")
            return service(command=shell(script, str(seconds)), volumes=["pages:/pages"], healthcheck=check)

        services = {
            "web": service(expose=[80], depends_on={"db": {"condition": "service_healthy"}}),
            "indexer": service(depends_on={"search": {"condition": "service_healthy"}}),
            "db": database(12),
            "search": database(30),
        }
        primary = self.deploy(self.project(services), "--host", "shop.test")
        self.restart("--wait")
        self.assertEqual(self.site.primary("wiki"), primary)
        until("all have started", lambda: set(self.states().values()) == {"running"}, 90)
        self.assertEqual({it["failures"] for it in self.site.status_of(1, "wiki")["instances"]}, {0})
