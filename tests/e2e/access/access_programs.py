"""What a program with a user of its own can and cannot reach, on a node that runs as root."""

import argparse
import json
import os
import shutil
import sys
import tempfile
from pathlib import Path

from access_site import Guarded, Request
from quorate_harness import BACKUP_KEY, Node, free_port, until

SECRET = "hunter2"
DATABASE = 'database.main = { path = "main.db", copies = 1 }\n'
WRITE = 'sqlite3 "$QUORATE_DATABASE_MAIN" "create table if not exists t(v); insert into t values (1)"'


def run(node: Guarded, name: str, script: str, settings: str) -> str:
    """Starts a program, and returns its output once `script` has succeeded."""
    command = json.dumps(["sh", "-c", f"{script} && echo finished && exec sleep 600"])
    definition = node.data.with_name(f"{name}.toml")
    definition.write_text(f'name = "{name}"\nrun = {command}\n{settings}')
    node.retry("app", "apply", definition)
    until(f"{name} has finished", lambda: b"finished" in node.attempt("app", "logs", name).stdout)
    return node.run("app", "logs", name)


def it_inherits_no_credentials_and_can_open_its_output(node: Guarded) -> None:
    output = run(
        node, "plain", "env > /dev/stdout && ! test -e /dev/fd/7", 'user = "nobody"\nenv = { GIVEN = "yes" }\n'
    )
    assert "GIVEN=yes" in output and SECRET not in output, output


def it_cannot_enter_another_applications_directory(node: Guarded) -> None:
    run(node, "first", WRITE, f'user = "daemon"\n{DATABASE}')
    other = node.data / "apps/first/files/main.db"
    assert other.exists()
    run(node, "second", f"! test -e {other} && {WRITE}", f'user = "nobody"\n{DATABASE}')


def a_confined_one_does_not_start_in_another_applications_directory(node: Guarded) -> None:
    definition = node.data.with_name("inside.toml")
    settings = f'user = "nobody"\nconfine = {{}}\ndir = "{node.data}/apps/first/files"\n'
    definition.write_text(f'name = "inside"\nrun = ["sleep", "600"]\n{settings}')
    node.retry("app", "apply", definition)
    until("it is refused", lambda: b"to reach its `dir`" in node.attempt("app", "status", "inside").stdout)


def it_owns_a_directory_that_the_file_archive_has_created(node: Guarded) -> None:
    """Either replica may be the first to need that directory."""
    for number in range(8):
        run(node, f"shared{number}", WRITE, f'user = "nobody"\nfiles = ["uploads"]\n{DATABASE}')


def a_shared_directory_keeps_its_group(node: Guarded) -> None:
    shared = node.data.with_name("shared")
    shared.mkdir()
    os.chown(shared, 0, 7070)
    run(node, "grouped", f"touch {shared}/new", f'user = "daemon"\nfiles = ["{shared}"]\n{DATABASE}')
    assert (shared.owner(), shared.stat().st_gid) == ("daemon", 7070)


def it_may_change_its_own_user(node: Guarded) -> None:
    give = 'chown -R daemon "$(dirname "$QUORATE_DATABASE_MAIN")"'
    run(node, "drops", f"{give} && setpriv --reuid=daemon {WRITE}", DATABASE)


def it_can_report_readiness_after_it_has_changed_its_user(node: Guarded) -> None:
    send = "import os, socket as s; s.socket(s.AF_UNIX, s.SOCK_DGRAM).sendto(b'READY=1', os.environ['NOTIFY_SOCKET'])"
    script = f'(setpriv --reuid=daemon /usr/bin/python3 -c "{send}; import time; time.sleep(600)" &)'
    run(node, "notifies", script, 'ready = "notify"\n')
    until("it is ready", lambda: b"ready since" in node.attempt("app", "status", "notifies").stdout)


def a_token_does_not_see_a_checks_query(node: Guarded) -> None:
    ready = f"http://127.0.0.1:{free_port()}/health"
    run(node, "probed", "true", f'ready = "{ready}?key={SECRET}"\nstart_within = "1s"\n')
    token = node.text("token", "create", "reader", "--read-only")

    def status() -> str:
        text = node.ask(Request("http", "GET", "/v1/apps/probed"), token)[1].decode()
        return text if ready in text else ""

    assert SECRET not in until("the check has failed", status) + node.log.read_text()


def a_backup_by_root_belongs_to_the_nodes_user(node: Guarded) -> None:
    """Otherwise the node could not use that folder for its schedule."""
    other = Node(node.binary, node.data.with_name("service"))
    folder = node.data.with_name("backups")
    for directory in (other.data, folder):
        directory.mkdir(0o700)
        shutil.chown(directory, "daemon", "daemon")
    with other:
        other.start().run("backup", "create", *BACKUP_KEY, f"{folder}/")
    assert {path.owner() for path in folder.rglob("*")} == {"daemon"}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    binary = parser.parse_args().binary.resolve()
    with tempfile.TemporaryDirectory() as root, Guarded(binary, Path(root) / "node") as node:
        node.env = {**os.environ, "VAULT_TOKEN": SECRET}
        node.open(wrapper=["sh", "-c", 'exec "$@" 7< /etc/passwd', "sh"])
        for directory in (Path(root), node.data):
            directory.chmod(0o711)
        for check in (
            it_inherits_no_credentials_and_can_open_its_output,
            it_cannot_enter_another_applications_directory,
            a_confined_one_does_not_start_in_another_applications_directory,
            it_owns_a_directory_that_the_file_archive_has_created,
            a_shared_directory_keeps_its_group,
            it_may_change_its_own_user,
            it_can_report_readiness_after_it_has_changed_its_user,
            a_token_does_not_see_a_checks_query,
            a_backup_by_root_belongs_to_the_nodes_user,
        ):
            check(node)
            print(f"{check.__name__}: ok", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
