"""A deploy asks before data would be emptied, replaced or exposed, and the cluster keeps a stack's variables.

QUORATE=BINARY [QUORATE_PREVIOUS=BINARY] [ENGINE=podman] PYTHONPATH=tests/harness python3 -m unittest discover -s tests/e2e/stacks -p test_plans.py
"""

import json
import os
import shutil
import unittest
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from unittest.mock import patch

from quorate_harness import Failure, run, until
from stack_site import StackSite, lan, prepare, request, write_busybox_image

BINARY = Path(os.environ["QUORATE"]).resolve()
ENGINE = os.environ.get("ENGINE", "docker")
IMAGE = "localhost/tools:1"
SERVE = 'trap exit TERM; [ "$MODE" != broken ] || exit 3; httpd -f -p 80 -h /www & wait'

Json = Mapping[str, object]


def setUpModule() -> None:
    prepare()


class Plans(unittest.TestCase):
    def setUp(self) -> None:
        machines = self.enterContext(lan(f"plans-{self._testMethodName[5:30]}"))
        first = os.environ.get("QUORATE_PREVIOUS") if "release" in self._testMethodName else BINARY
        if not first:
            print("NOT RUN: the upgrade of a stack needs QUORATE_PREVIOUS")
            self.skipTest("no earlier release")
        self.site = StackSite(machines, Path(first), ENGINE)
        self.addCleanup(self.site.close)
        self.directory = machines.home / "wiki"
        self.load_image(IMAGE, [])

    def load_image(self, tag: str, volumes: list[str]) -> None:
        config = {"Cmd": ["sh", "-c", SERVE], "Volumes": {it: {} for it in volumes}}
        image = write_busybox_image(self.site.lan.home / "image.tar", [tag], config, {"/www/index.html": tag.encode()})
        self.site.load_image(1, image)

    def write(self, name: str, text: str, mode: int = 0o644) -> None:
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(mode)

    def compose(self, more: Json | None = None, services: Json | None = None, **web: object) -> None:
        services = {"wiki": {"image": IMAGE, "expose": [80], **web}, **(services or {})}
        self.write("compose.yaml", json.dumps({"name": "wiki", "services": services, **(more or {})}))

    def quorate(self, *words: str) -> str:
        return self.site.must(1, *words, cwd=self.directory)

    def questions(self, *options: str) -> str:
        done = self.site.attempt(1, "deploy", *options, cwd=self.directory)
        self.assertEqual(done.returncode, 4, done.stdout + done.stderr)
        return done.stderr

    def sh(self, script: str, machine: int = 1) -> str:
        return self.site.must(machine, "app", "exec", "wiki", "--service", "wiki", "--", "sh", "-c", script).strip()

    def fail_over(self) -> int:
        primary = self.site.primary("wiki")
        other = self.site.other_than(primary)
        self.site.kill(primary)
        until("it has failed over", lambda: self.site.primary("wiki", other, standbys=1) != primary, 180)
        return other

    def test_a_machines_files_are_copied_by_the_deploy_that_works(self) -> None:
        (self.site.srv_of(2) / "pages").mkdir()
        (self.site.srv_of(2) / "pages/first").touch()
        self.compose(volumes=["/srv/pages:/pages", "/srv/new:/new"])
        self.assertIn("`--replicate /srv/pages`", self.questions("--host", "wiki.test"))
        self.quorate("deploy", "--host", "wiki.test", "--exclude", "/srv/pages")
        self.quorate("app", "move", "wiki", self.site.ids[2], "--wait")

        self.compose(volumes=["/srv/pages:/pages", "/srv/new:/new"], environment={"MODE": "broken"})
        self.assertEqual(self.site.attempt(1, "deploy", "--replicate", "/srv/pages", cwd=self.directory).returncode, 1)
        self.sh("touch /pages/second /new/third")
        reader = {"image": IMAGE, "volumes": ["/srv/pages/public:/public:ro"]}
        self.compose(volumes=["/srv/pages:/pages", "/srv/new:/new"], services={"reader": reader})
        self.quorate("deploy", "--replicate", "/srv/pages")
        self.assertIn("has other data at `wiki:/pages`", self.site.attempt(1, "app", "rollback", "wiki").stderr)
        self.sh("touch /pages/public/fourth; sync")

        other = self.fail_over()
        self.assertEqual(self.sh("echo /pages/* /new/*", other), "/pages/first /pages/public /pages/second /new/third")
        seen = self.site.must(other, "app", "exec", "wiki", "--service", "reader", "--", "ls", "/public")
        self.assertEqual(seen, "fourth\n")

    def test_another_checkout_does_not_replace_secrets_without_an_answer(self) -> None:
        more = {"secrets": {"key": {"file": "key"}}, "include": ["db/compose.yaml"]}
        self.compose(more, secrets=["key"], environment={"ADMIN": "${ADMIN:-changeme}"})
        database = {"image": IMAGE, "environment": {"DB": "${DB:-changeme}"}}
        self.write("db/compose.yaml", json.dumps({"services": {"db": database}}))
        for name, text in [("key", "real"), (".env", "ADMIN=real"), ("db/.env", "DB=real")]:
            self.write(name, text)
        self.quorate("deploy", "--host", "wiki.test")

        self.directory.rename(original := self.directory.with_name("original"))
        shutil.copytree(original, self.directory, ignore=shutil.ignore_patterns(".env"))
        self.write("key", "development")
        self.assertIn("`--keep key`", self.questions())
        self.assertIn("`--without DB`", self.questions("--keep", "key"))
        self.write("db/.env", "DB=real")
        with patch.dict(os.environ, ADMIN=""):
            self.assertIn("`--without ADMIN`", self.questions("--keep", "key"))
        self.quorate("deploy", "--keep", "key")
        self.assertEqual(self.sh("echo $ADMIN $(cat /run/secrets/key)"), "real real")

        self.write("key", "rotated")
        self.quorate("deploy")
        self.assertEqual(self.sh("cat /run/secrets/key"), "rotated")

    def test_a_removed_stack_keeps_its_plan_and_its_variables(self) -> None:
        settings: dict[str, Any] = {"env_file": ["wiki.env"], "environment": {"ADMIN": "${ADMIN:-changeme}"}}
        self.compose({"volumes": {"pages": None}}, volumes=["pages:/pages"], **settings)
        self.write(".env", 'ADMIN="real')
        self.assertNotIn("real", self.site.attempt(1, "deploy", cwd=self.directory).stderr)
        self.write(".env", "ADMIN=real")
        self.write("wiki.env", "SALT=fine")
        self.quorate("deploy", "--host", "wiki.test")
        self.sh("touch /pages/first")
        self.quorate("app", "remove", "wiki")

        (self.directory / ".env").unlink()
        self.write("wiki.env", "")
        self.compose({"volumes": {"texts": None}}, volumes=["texts:/pages"], **settings)
        asked = self.questions("--name", "wiki")
        self.assertIn("`--without wiki_pages`", asked)
        self.assertIn("`--without SALT`", asked)

        (self.directory / "wiki.env").unlink()
        self.compose({"volumes": {"pages": None}}, volumes=["pages:/pages"], **settings)
        self.quorate("deploy", "--name", "wiki")
        self.assertEqual(self.sh("echo $ADMIN $SALT /pages/*"), "real fine /pages/first")

        self.write(
            "compose.yaml", (self.directory / "compose.yaml").read_text().replace('"name": "wiki"', '"name": "twin"')
        )
        self.write("wiki.env", "")
        self.assertIn("already runs as `wiki`", self.questions())

    def test_a_volume_is_neither_emptied_nor_left_behind_without_an_answer(self) -> None:
        self.compose({"volumes": {"pages": None}}, volumes=["pages:/pages"])
        self.site.compose(1, self.directory, "run", "--rm", "wiki", "touch", "/pages/first")
        self.assertIn("--take-over", self.questions("--host", "wiki.test"))
        self.quorate("deploy", "--host", "wiki.test", "--take-over")

        self.compose({"volumes": {"texts": None}}, volumes=["texts:/pages"])
        self.assertIn("`--without wiki_pages`", self.questions())
        self.load_image("localhost/tools:2", ["/rows"])
        self.load_image("localhost/tools:3", ["/var/rows"])
        renamed = {"volumes": {"texts": {"name": "wiki_pages"}}}
        self.compose(renamed, volumes=["texts:/pages"], image="localhost/tools:2")
        self.quorate("deploy")
        self.assertEqual(self.sh("ls /pages"), "first")
        self.compose(renamed, volumes=["texts:/pages"], image="localhost/tools:3")
        self.assertIn("`--without wiki:/rows`", self.questions())

        self.compose({"volumes": {"pages": {"name": "wiki_pages", "external": True}}}, volumes=["pages:/pages:ro"])
        self.assertIn("the stack `wiki` has the data of `wiki_pages`", self.questions("--name", "backup"))

    def test_nothing_becomes_public_by_itself(self) -> None:
        self.compose()
        self.write("compose.override.yaml", json.dumps({"services": {"wiki": {"ports": ["9229:9229"]}}}))
        self.assertIn("`quorate deploy compose.yaml`", self.questions("--host", "wiki.test"))
        self.quorate("deploy", "compose.yaml", "--host", "wiki.test")

        self.load_image("localhost/console:1", [])
        self.compose(services={"web": {"image": "localhost/console:1", "ports": ["8081:80"]}})
        self.assertIn("`--publish web`", self.questions())
        self.quorate("deploy", "--publish", "web")
        self.assertEqual(request(1, "GET", "/", None, {"Host": "wiki.test"}), (200, IMAGE.encode()))
        self.assertIn("nothing to deploy", self.quorate("deploy"))

    def test_files_are_merged_with_their_owners_and_modes(self) -> None:
        secrets = {"secrets": {"key": {"file": "./key"}}}
        self.compose(secrets, volumes=["./site:/site", "./uploads:/uploads"], secrets=["key"])
        self.write("key", "a key", 0o600)
        self.write("site/code", "1")
        self.write("site/settings", "1")
        (self.directory / "uploads").mkdir(0o750)
        os.chown(self.directory / "uploads", 82, 82)
        self.quorate("deploy", "--host", "wiki.test")
        self.assertEqual(self.sh("stat -c %u:%a /uploads /run/secrets/key").split(), ["82:750", "0:600"])

        self.sh("echo theirs | tee /site/settings /site/upload")
        self.write("site/code", "2\n")
        self.quorate("deploy")
        self.write("site/settings", "2\n")
        self.assertIn("`--overwrite ./site/settings`", self.questions())
        self.assertEqual(self.sh("cat /site/*").split(), ["2", "theirs", "theirs"])

        self.compose(secrets, volumes=["./site:/site", "./uploads:/uploads"], environment={"MODE": "broken"})
        self.assertEqual(self.site.attempt(1, "deploy", "--overwrite", "./site", cwd=self.directory).returncode, 1)
        self.assertEqual(self.sh("cat /site/*").split(), ["2", "theirs", "theirs"])

    def test_a_fresh_clone_has_the_stored_variables(self) -> None:
        environment = {"ADMIN": "${ADMIN:-changeme}", "SALT": "${SALT:?}", "MODE": "${MODE:-plain}"}
        secrets = {"secrets": {"key": {"file": "./key"}}}
        self.compose(secrets, environment=environment, env_file="mail.env", secrets=["key"], volumes=["./tls:/tls:ro"])
        git: list[str | Path] = [
            "git",
            "-C",
            self.directory,
            "-c",
            "user.name=test",
            "-c",
            "user.email=test@example.com",
        ]
        for words in (["init"], ["add", "."], ["commit", "--message", "first"]):
            run(*git, *words)
        for name, text in {
            ".env": "ADMIN=first$half\n",
            "mail.env": "SMTP=mail-word\n",
            "key": "k",
            "tls/a": "c",
        }.items():
            self.write(name, text)
        said = self.site.attempt(1, "deploy", cwd=self.directory).stderr
        self.assertTrue(".env, line 1" in said and "half" not in said, said)
        self.write(".env", "ADMIN='first$half'\nSALT=coarse-salt\n")
        said = self.quorate("deploy", "--host", "wiki.test")

        laptop, self.directory = self.directory, self.directory.with_name("build-17")
        run("git", "clone", laptop, self.directory)
        said += self.quorate("deploy")
        show = "echo $ADMIN $SALT $SMTP $MODE $(cat /run/secrets/key /tls/a)"
        self.assertEqual(self.sh(show), "first$half coarse-salt mail-word plain kc")

        said += self.site.must(2, "env", "set", "wiki", "ADMIN=second-word", "SMTP=other-word")
        self.assertEqual(self.site.attempt(2, "env", "set", "wiki", "MODE=broken").returncode, 1)
        self.write(".env", "ADMIN=changeme\n")
        said += self.questions()
        self.directory = laptop
        said += self.quorate("deploy")
        self.assertEqual(self.sh(show), "second-word coarse-salt other-word plain kc")

        self.site.must(2, "env", "remove", "wiki", "SMTP")
        said += self.quorate("app", "show", "wiki") + self.quorate("app", "history", "wiki")
        self.assertEqual(self.quorate("env", "list", "wiki").split(), ["ADMIN", ".env", "SALT", ".env"])
        self.assertEqual(self.quorate("env", "get", "wiki", "SALT"), "coarse-salt\n")
        self.assertEqual([it for it in ("half", "coarse", "-word") if it in said], [])

    def test_a_stack_of_the_last_release_is_asked_at_its_next_deploy(self) -> None:
        environment = {"ADMIN": "${ADMIN:-changeme}"}
        self.compose(
            {"volumes": {"db": None}}, volumes=["db:/db", "/srv/pages:/pages", "./site:/site"], environment=environment
        )
        self.write(".env", "ADMIN=secret\n")
        self.write("site/code", "1")
        self.write("site/settings", "1")
        self.quorate("deploy", "--host", "wiki.test")
        self.sh("echo theirs | tee /db/a /site/settings; echo early > /pages/a; sync")

        self.site._binary = BINARY
        first = self.site.primary("wiki")
        for machine in sorted((1, 2, 3), key=lambda it: it == first):
            self.site.primary("wiki")
            self.site.kill(machine)
            self.site.start(machine)
        until("it runs again", lambda: self.sh("echo up"), 180, tolerate=(Failure,))
        self.assertEqual(self.site.primary("wiki"), first)
        self.sh("echo later >> /pages/a")

        (self.directory / ".env").unlink()
        said = self.questions()
        self.assertTrue("`--replicate /srv/pages`" in said and "`--without ADMIN`" in said, said)
        self.write(".env", "ADMIN=secret\n")
        self.write("site/code", "2\n")
        self.quorate("deploy", "--replicate", "/srv/pages")
        found = self.sh("echo $ADMIN; cat /db/a /pages/a /site/*", self.fail_over())
        self.assertEqual(found.split(), ["secret", "theirs", "early", "later", "2", "theirs"])
