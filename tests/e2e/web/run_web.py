"""A web application through the ingress, with deploys, secrets, jobs and certificates: run_web.py BINARY [NAME...].

ROUNDS sets the number of deploys, switchovers and kills under load.
"""

import http.client
import os
import signal
import socket
import ssl
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from http.client import HTTPException
from pathlib import Path
from subprocess import PIPE, Popen, SubprocessError

from quorate_harness import Node, free_port, run, until
from web_site import HOST, PATIENCE_S, Load, Site, self_signed

ROUNDS = int(os.environ.get("ROUNDS", "50"))
SQL = "import sqlite3, sys; db = sqlite3.connect(sys.argv[1], isolation_level=None); db.execute(sys.argv[2])"
CASES: list[Callable[[Site], None]] = []
vars(http.client)["_MAXHEADERS"] = 1000


def case(function: Callable[[Site], None]) -> Callable[[Site], None]:
    CASES.append(function)
    return function


def inserting(note: str) -> str:
    return f"""["python3", "-c", "{SQL}", "${{QUORATE_DATABASE_MAIN}}", "INSERT INTO notes VALUES ('{note}')"]"""


def refusal(node: Node, *arguments: object) -> str:
    done = node.attempt(*arguments)
    assert done.returncode != 0, done.stdout
    return done.stderr.decode()


def await_version(site: Site, version: str) -> None:
    until(f"version {version} answers", lambda: site.ask(site.nodes[0])["version"] == version, PATIENCE_S)


def other_than(site: Site, node: Node) -> Node:
    return site.nodes[(site.nodes.index(node) + 1) % 3]


def has_on_disk(directory: Path, text: bytes) -> bool:
    return any(text in path.read_bytes() for path in directory.rglob("*") if path.is_file())


@case
def no_request_fails_in_deploys_and_switchovers(site: Site) -> None:
    site.deploy("0")
    with Load(site).running() as load:
        for number in range(1, ROUNDS + 1):
            site.deploy(str(number))
            await_version(site, str(number))
            primary = site.await_primary()
            primary.run("app", "move", "notes", other_than(site, primary).id)
            site.await_primary(avoiding=primary)
            load.await_progress()
    assert not load.failed, load.failed
    print(f"  {ROUNDS} deploys and switchovers, {len(load.acknowledged)} requests, none failed")

    # Most of those were replaced during their trial. Only versions that have passed it displace older artifacts.
    for version in "abcdef":
        site.nodes[0].run("app", "apply", "--wait", site.define(version))
    assert len(site.nodes[0].documents("list", ".quorate/encrypted-artifact/")) <= 6


@case
def a_kill_fails_only_the_requests_in_flight(site: Site) -> None:
    site.deploy("1")
    with Load(site).running() as load:
        for _ in range(ROUNDS):
            before = len(load.failed)
            primary = site.await_primary()
            primary.kill()
            site.await_primary()
            load.await_progress()
            assert len(load.failed) - before <= Load.CLIENTS, load.failed[before:]
            primary.start()
    print(f"  {ROUNDS} kills, {len(load.acknowledged)} requests acknowledged, {len(load.failed)} failed")


@case
def a_silent_machine_gets_no_request_that_could_be_lost(site: Site) -> None:
    site.deploy("1")
    primary = site.await_primary()
    entry = other_than(site, primary)
    assert site.ask(entry, "/notes", b"before") == 6
    primary.process.send_signal(signal.SIGSTOP)
    try:
        time.sleep(0.2)
        assert site.ask(entry, "/notes", b"after") == 5
    finally:
        primary.process.send_signal(signal.SIGCONT)
    assert site.ask(entry, "/notes") == ["before", "after"]


@case
def streams_are_forwarded_and_do_not_delay_a_move(site: Site) -> None:
    listen = free_port()
    site.deploy("1", f"tcp = [{{ listen = {listen}, port = {site.port} }}]", 'https = false, drain = "5m"')
    primary = site.await_primary()
    entry = other_than(site, primary)
    here = [site.ask(node, "/.well-known/quorate/here/notes") for node in (primary, entry)]
    assert here == [200, 503], here
    assert site.ask(entry, "/upload", bytes(30 << 20)) == 30 << 20
    with socket.create_connection((site.ip(entry), listen)) as plain:
        plain.sendall(b"GET /notes HTTP/1.0\r\n\r\n")
        assert plain.makefile("rb").read().endswith(b"[]")
    with closing(site.connect(entry)) as events, closing(site.connect(entry)) as upgraded, ThreadPoolExecutor() as pool:
        events.request("GET", "/events")
        stream = events.getresponse()
        assert stream.readline() == b"data: first\n"
        upgraded.sock.sendall(
            f"GET /echo HTTP/1.1\r\nHost: {HOST}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n".encode()
        )
        lines = upgraded.sock.makefile("rb")
        assert b" 101 " in lines.readline()
        while lines.readline().strip():
            pass
        upgraded.sock.sendall(b"ping\n")
        assert lines.readline() == b"ping\n"
        slow = pool.submit(site.ask, entry, "/slow", b"3")
        time.sleep(0.5)
        primary.run("app", "move", "notes", entry.id)
        site.await_primary(avoiding=primary)
        assert (slow.result(), stream.read(), lines.read()) == (1, b"\n", b"")
    primary.run("app", "stop", "notes")
    until("it is refused at once", lambda: site.ask(entry) == 503, 10)


@case
def unusual_bodies_arrive_and_early_responses_return(site: Site) -> None:
    site.deploy("1")
    for node in site.nodes:
        with closing(site.connect(node)) as connection:
            connection.request("GET", "/search", iter([b"words"]))
            assert connection.getresponse().read() == b'"words"'
            connection.request("GET", "/cookies", headers={f"X-{number}": "" for number in range(500)})
            assert len(connection.getresponse().getheaders()) > 500
        for _ in range(10):
            with closing(site.connect(node)) as connection:
                with suppress(ConnectionError):
                    connection.request("POST", "/too-large", bytes(8 << 20))
                response = connection.getresponse()
                assert response.status == 413, (response.status, response.read())
        for path, first in (("/private", b"HTTP/1.1 401"), ("/notes", b"HTTP/1.1 100")):
            with closing(site.connect(node)) as connection:
                connection.request("POST", path, headers={"Expect": "100-continue", "Content-Length": "1"})
                assert connection.sock.recv(len(first)) == first


@case
def a_node_without_a_quorum_refuses_connections_after_a_restart(site: Site) -> None:
    site.deploy("1")
    ada, ben, _ = site.nodes
    for node in site.nodes:
        node.stop()
    ada.start()
    time.sleep(3)
    with socket.socket() as client:
        assert client.connect_ex((site.ip(ada), site.http)) != 0
    ben.start()
    until("it serves", lambda: site.ask(ada)["version"] == "1", PATIENCE_S, tolerate=(ConnectionError,))


def apply_without_trial(node: Node, definition: Path) -> None:
    """A version that is applied while the application is stopped is not rolled back."""
    node.run("app", "stop", "notes")
    node.run("app", "apply", definition)
    node.run("app", "start", "notes")


@case
def a_failed_release_waits_for_an_operator(site: Site) -> None:
    ada = site.nodes[0]
    site.deploy("1")
    runs = site.directory / "runs"
    apply_without_trial(ada, site.define("2", f'release = ["sh", "-c", "echo >> {runs}; test -e {runs}.fixed"]'))
    until("it is tried again", lambda: "is not repeated" in str(site.status()), PATIENCE_S)
    assert runs.read_text() == "\n"
    runs.with_suffix(".fixed").touch()
    ada.run("app", "restart", "notes")
    await_version(site, "2")


@case
def a_rollback_skips_the_versions_whose_release_has_failed(site: Site) -> None:
    ada = site.nodes[0]
    site.deploy("1")
    runs = site.directory / "runs"
    for version in "23":
        script = f"cat version >> {runs}; touch {runs}.{version}; false"
        apply_without_trial(ada, site.define(version, f'release = ["sh", "-c", "{script}"]'))
        until("it runs", runs.with_suffix(f".{version}").exists, PATIENCE_S)
    ada.run("app", "rollback", "notes")
    await_version(site, "1")
    assert "already rolled back" in refusal(ada, "app", "rollback", "notes")
    assert runs.read_text() == "23"


@case
def a_move_and_another_version_wait_for_the_release_command(site: Site) -> None:
    ada = site.nodes[0]
    site.deploy("1")
    primary = site.await_primary()
    runs = site.directory / "runs"
    script = f"echo start >> {runs}; until test -e {runs}.go; do sleep 0.1; done; echo end >> {runs}"
    ada.run("app", "apply", site.define("2", f'release = ["sh", "-c", "{script}"]'))
    until("it runs", runs.exists, PATIENCE_S)
    until("the status says so", lambda: "release command is running" in str(site.status()))
    ada.run("app", "restart", "notes")
    ada.attempt("app", "move", "notes", other_than(site, primary).id)
    note = ada.attempt("app", "apply", site.define("3")).stderr
    assert b"waits for the running release" in note, note
    time.sleep(2)
    runs.with_suffix(".go").touch()
    await_version(site, "3")
    assert runs.read_text() == "start\nend\n", runs.read_text()


@case
def bad_input_leaves_the_old_version_serving(site: Site) -> None:
    site.deploy("1")
    ada = site.nodes[0]
    with Load(site).running() as load:
        assert "quorate secret set PASSWORD" in refusal(ada, "app", "apply", site.define("2", 'secrets = ["PASSWORD"]'))
        assert "`notes` already has the host name" in refusal(ada, "app", "apply", site.define("2", name="other"))
        job = 'job.a = { schedule = "@daily", time_zone = "Europe/Berln", run = ["true"] }'
        assert "Europe/Berln" in refusal(ada, "app", "apply", site.define("2", job))
        assert "`migrate` is missing" in refusal(ada, "app", "apply", site.define("2", 'release = ["migrate"]'))
        definition = site.define("2")
        (site.directory / "files/notes.py").write_bytes(b"\x7fELF" + bytes(14) + b"\xf3\0" + bytes(44))
        assert "built for riscv64" in refusal(ada, "app", "apply", definition)
        (site.directory / "files/notes.py").chmod(0o644)
        assert "chmod +x" in refusal(ada, "app", "apply", definition)
        load.await_progress()
    assert not load.failed and site.ask(ada)["version"] == "1"


@case
def a_damaged_artifact_is_extracted_again(site: Site) -> None:
    site.deploy("1")
    standby = other_than(site, site.await_primary())
    version = until("the standby has extracted it", lambda: next(standby.data.glob("apps/*/artifacts/*/version"), None))
    version.unlink()
    standby.run("app", "move", "notes", standby.id)
    until("it has moved", lambda: site.await_primary() is standby)
    assert site.ask(standby)["version"] == "1"


@case
def secrets_reach_only_the_program_and_an_encrypted_backup(site: Site) -> None:
    ada, ben, cai = site.nodes
    cai.stop()
    ada.run("secret", "set", "PASSWORD", input="first-hunter2\n")
    ada.run("secret", "set", "KEY", input="a key\n")
    cai.start()
    site.deploy("1", 'secrets = ["PASSWORD"]\nsecret_files = ["KEY"]')
    assert (site.ask(ben)["password"], site.ask(ben)["key"]) == ("first-hunter2", "a key\n")
    assert "used by `notes`" in refusal(ada, "secret", "remove", "PASSWORD")
    assert "unchanged" in ben.run("secret", "set", "PASSWORD", input="first-hunter2\n")
    ben.run("secret", "set", "PASSWORD", input="second-hunter2")
    until("it is restarted", lambda: site.ask(ben)["password"] == "second-hunter2", PATIENCE_S)
    cai.run("key", "rotate")
    ada.run("app", "move", "notes", cai.id)
    until("it has moved", lambda: site.ask(ben)["node"] == cai.id, PATIENCE_S)
    assert site.ask(ben)["password"] == "second-hunter2"
    assert site.ask(ben, "/notes", b"kept") == 4
    passphrase = site.directory / "passphrase"
    passphrase.write_text("a long passphrase")
    ada.run("backup", "create", site.directory / "sealed.backup", "--passphrase-file", passphrase)
    assert "hunter2" not in ada.run("app", "show", "notes") + ada.run("audit") + ada.run("secret", "list")
    for node in site.nodes:
        node.stop()
    assert not has_on_disk(site.directory, b"hunter2") and not has_on_disk(site.directory, b"a key\n")

    site.nodes = [site.start_node(name, number) for number, name in enumerate(["dan", "eve"], 1)]
    dan, eve = site.nodes
    dan.run("backup", "restore", site.directory / "sealed.backup", "--passphrase-file", passphrase)
    eve.join(dan)
    dan.run("cluster", "add", eve.id)
    site.await_primary()
    assert (site.ask(eve)["password"], site.ask(eve, "/notes")) == ("second-hunter2", ["kept"])
    assert not has_on_disk(dan.data, b"hunter2")


@case
def a_release_runs_once_and_can_be_undone(site: Site) -> None:
    ada = site.nodes[0]
    site.deploy("1")
    site.deploy("2", f"release = {inserting('migrated')}")
    await_version(site, "2")
    primary = site.await_primary()
    primary.run("app", "move", "notes", other_than(site, primary).id)
    site.await_primary(avoiding=primary)
    assert site.ask(ada, "/notes", b"later") == 5
    assert site.ask(ada, "/notes") == ["migrated", "later"]
    until("its trial has ended", lambda: "on trial" not in str(site.status()), PATIENCE_S)
    failing = inserting("half").replace("sys.argv[2])", "sys.argv[2]); sys.exit('no such column')")
    ada.run("app", "apply", site.define("3", f"release = {failing}\nupdate = {{}}"))
    site.await_warning("its release command exited with code 1")
    await_version(site, "2")
    assert "no such column" in ada.run("app", "logs", "notes", "--job", "release")
    assert site.ask(ada, "/notes") == ["migrated", "later"]
    site.await_primary().run("app", "restore", "notes", "--before-release", "--yes")
    assert site.ask(ada, "/notes") == ["migrated", "later"]


@case
def a_command_runs_beside_the_primary_from_any_node(site: Site) -> None:
    site.deploy("1")
    primary = site.await_primary()
    for node in (primary, other_than(site, primary)):
        done = node.attempt(
            "app", "exec", "notes", "--", "sh", "-c", "cat; cat version >/dev/stderr; exit 7", input=bytes(1 << 20)
        )
        assert (done.returncode, len(done.stdout), done.stderr) == (7, 1 << 20, b"1"), done.stderr
        assert node.run("app", "exec", "notes", input="echo $QUORATE_NODE\n").strip() == primary.id
        assert "cannot run" in refusal(node, "app", "exec", "notes", "--", "no-such-program")
    node.run(
        "app", "exec", "notes", "--", "python3", "-c", SQL, "${QUORATE_DATABASE_MAIN}", "INSERT INTO notes VALUES (1)"
    )
    saved = site.directory / "saved"
    script = f"trap '' TERM; echo reading; cat > /dev/null && touch {saved}"
    command = [node.binary, "--data", node.data, "app", "exec", "notes", "--", "sh", "-c", script]
    with Popen(command, stdin=PIPE, stdout=PIPE) as caller:
        assert caller.stdout and caller.stdout.readline() == b"reading\n"
        caller.kill()
        caller.wait()
    time.sleep(1)
    assert not saved.exists(), "an interruption has looked like the end of the input"
    with ThreadPoolExecutor() as pool:
        marker = site.directory / "pid"
        running = pool.submit(
            node.attempt, "app", "exec", "notes", "--", "sh", "-c", f"echo $$ >{marker}; exec sleep 600"
        )
        until("it runs", lambda: marker.exists() and marker.read_text())
        primary.kill()
        assert running.result().returncode != 0
    assert site.ask(node, "/notes") == [1]
    assert not Path("/proc", marker.read_text().strip()).exists()


@case
def what_a_program_writes_by_relative_paths_is_replicated_or_reported_and_kept(site: Site) -> None:
    ada = site.nodes[0]
    (site.directory / "files/public/uploads").mkdir(parents=True)
    (site.directory / "files/public/uploads/.gitkeep").touch()
    settings = 'files = ["public/uploads"]'
    site.deploy("1", settings)
    script = (
        "echo photo >public/uploads/a; echo 1 >a.pid; chmod u+w notes.py; echo data >stray; touch -d 2001-01-01 stray"
    )
    ada.run("app", "exec", "notes", "--", "sh", "-c", script)
    ada.run("app", "exec", "notes", "--", "python3", "-c", SQL, "main.db", "INSERT INTO notes VALUES (1)")
    site.await_warning("/stray in its artifact")
    first = site.await_primary()
    first.restart(signal.SIGKILL)
    site.await_primary()
    site.deploy("2", settings)
    await_version(site, "2")
    assert ada.run("app", "exec", "notes", "--", "cat", "public/uploads/a") == "photo\n"
    assert site.ask(ada, "/notes") == [1]
    kept = until("it is quarantined", lambda: list(first.data.glob("apps/notes/quarantine/artifacts/*/*")))
    assert [(it.name, it.read_text()) for it in kept] == [("stray", "data\n")]
    until("the warning is gone", lambda: "artifact" not in str(site.status().get("warnings")))


@case
def a_drained_node_gives_up_its_replica_once_another_has_one(site: Site) -> None:
    ada = site.nodes[0]
    site.deploy("1")
    drained = site.await_primary()
    dan = site.start_node("dan", 4)
    dan.join(ada)
    ada.retry("cluster", "add", dan.id)
    others = {node.id for node in (*site.nodes, dan)} - {drained.id}
    with Load(site).running() as load:
        ada.run("node", "drain", drained.id)

        def has_moved() -> bool:
            return {it["node"] for it in site.status()["databases"][0]["copies"]} == others

        until("only the others have replicas", has_moved, PATIENCE_S)
        load.await_progress()
    assert not load.failed, load.failed


@case
def a_job_runs_once_per_occurrence_across_a_failover(site: Site) -> None:
    tick = f'job.tick = {{ schedule = "* * * * *", time_zone = "Asia/Kathmandu", run = {inserting("tick")} }}'
    slow = 'job.slow = { schedule = "* * * * *", within = "1s", run = ["sh", "-c", "echo begun; sleep 600"] }'
    site.deploy("1", f"{tick}\n{slow}")
    site.await_warning("ran longer than its `within`")
    primary = site.await_primary()
    entry = other_than(site, primary)
    assert "begun" in entry.run("app", "logs", "notes", "--job", "slow")
    # The next occurrence falls into the failover.
    time.sleep((59 - time.time()) % 60)
    primary.kill()
    site.await_primary()

    def runs() -> list[tuple[int, str]]:
        return [(it["due_ms"], it["outcome"]) for it in site.status()["deployment"]["jobs"][1]["runs"]]

    until("it has run again", lambda: len(runs()) > 1 and runs()[-1][1] == "succeeded", 30)
    first = runs()[0][0]
    assert runs() == [(first + 60_000 * number, "succeeded") for number in range(len(runs()))]
    assert site.ask(entry, "/notes") == ["tick"] * len(runs())


@case
def one_certificate_is_ordered_for_the_cluster(site: Site) -> None:
    ada, ben, cai = site.nodes
    site.deploy("1", http="")
    site.await_warning("the ACME server cannot be used")
    assert site.ask(ada) == 503
    tls = site.start_acme()
    site.dns_answer = "127.0.0.9"
    site.deploy("1", http="")
    site.await_warning("DNS records must point")
    site.dns_answer = site.ip(cai)
    site.deploy("1", http="")
    for node in site.nodes:
        headers = until("HTTPS works", partial(site.ask, node, tls=tls), PATIENCE_S, tolerate=(OSError,))["headers"]
        assert (headers["x-forwarded-proto"], headers["x-forwarded-for"]) == ("https", "127.0.0.1")
    assert site.ask(ben) == 308
    url = f"https://{HOST}:{site.https}/"
    curl = [
        "curl",
        "-sS",
        "--noproxy",
        "*",
        "--cacert",
        site.directory / "root.pem",
        "--resolve",
        f"{HOST}:{site.https}:127.0.0.2",
    ]
    assert run(*curl, "--http2", "-w", " %{http_version}", "-d", "abc", url) == "3 2"
    for node in site.nodes:
        node.restart(signal.SIGKILL)
    assert until("HTTPS works", lambda: site.ask(ada, tls=tls), PATIENCE_S, tolerate=(OSError,))["version"] == "1"
    until("the warning is gone", lambda: "certificate" not in str(site.status().get("warnings")))
    assert (site.directory / "pebble.log").read_text().count("Issued certificate") == 1

    def served(node: Node) -> bytes | None:
        with closing(site.connect(node, tls)) as connection:
            assert isinstance(connection.sock, ssl.SSLSocket)
            return connection.sock.getpeercert(binary_form=True)

    first = served(ada)
    ben.retry("app", "renew", "notes")
    until("it is replaced", lambda: first not in map(served, site.nodes), PATIENCE_S, tolerate=(OSError,))

    site.dns_answer = "127.0.0.9"
    definition = site.define("1", http="")
    definition.write_text(definition.read_text().replace(HOST, f"typo.{HOST}"))
    ada.run("app", "apply", definition)
    site.await_warning("DNS records must point")
    assert site.ask(ada, tls=tls)["version"] == "1"
    site.dns_answer = site.ip(cai)
    ada.run("app", "apply", definition)
    until("the old name is given up", lambda: site.ask(ada) == 404, PATIENCE_S)


@case
def an_own_certificate_is_replaced_only_by_a_usable_one(site: Site) -> None:
    ada = site.nodes[0]
    certificate, key = self_signed(site.directory, "own", "DNS:*.example.test")
    ada.run("secret", "set", "TLS", input=certificate.read_bytes().rstrip() + key.read_bytes())
    site.deploy("1", http='certificate = "TLS"')
    tls = ssl.create_default_context(cafile=certificate)
    ada.run("secret", "set", "TLS", "--file", certificate)
    site.await_warning("no unencrypted private key")
    assert [site.ask(node, tls=tls)["version"] for node in site.nodes] == ["1"] * 3
    assert "private key" in refusal(ada, "app", "apply", site.define("2", http='certificate = "TLS"'))


def main() -> int:
    binary = Path(sys.argv[1]).resolve()
    failed = 0
    for function in CASES:
        if sys.argv[2:] and not any(name in function.__name__ for name in sys.argv[2:]):
            continue
        print(function.__name__, flush=True)
        try:
            with tempfile.TemporaryDirectory() as directory, ExitStack() as cleanup:
                function(Site(binary, Path(directory), cleanup))
        except (AssertionError, OSError, HTTPException, SubprocessError):
            traceback.print_exc()
            failed += 1
    print(f"{failed} failed")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
