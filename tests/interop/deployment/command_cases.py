"""What release commands, jobs, `app exec` and `app usage` promise for every backend. `commands.py` runs this."""

import contextlib
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
import unittest
import urllib.request
from collections.abc import Callable
from pathlib import Path

from quorate_harness.engines import KINDS, Engine
from quorate_harness.owner import owner_headers
from quorate_harness.terminal import Terminal

BACKEND = sys.argv.pop(1)
IS_CONTAINER = BACKEND in KINDS
BINARY = str(Path(__file__).with_name("quorate"))
DATA = Path("/srv/node")
# The program's working directory. Containers have it at the same path.
WORK = Path("/srv/work")
UID = 65534
PORT = 18080
HTTP = "127.0.0.1:4480"
SERVER = ["/bin/busybox", "httpd", "-f", "-p", str(PORT), "-h", str(WORK)]
SQL = 'sqlite3 -cmd ".timeout 9000" "$QUORATE_DATABASE_MAIN"'
ENGINE = Engine(BACKEND, Path("/srv/engine"), has_bridge=True) if IS_CONTAINER else None
CLIENT = ENGINE.client if ENGINE else []


def output(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def quorate(*args: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    return subprocess.run([BINARY, *args], input=stdin, capture_output=True, check=False, timeout=90)


def status() -> str:
    return quorate("app", "status", "shop").stdout.decode()


def log_of(job: str) -> str:
    return quorate("app", "logs", "shop", "--job", job).stdout.decode()


def shell(script: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    return quorate("app", "exec", "shop", "--", "sh", "-c", script, stdin=stdin)


def wait(what: str, is_reached: Callable[[], object], seconds: float = 60) -> None:
    deadline = time.monotonic() + seconds
    while not is_reached():
        if time.monotonic() > deadline:
            raise AssertionError(f"not within {seconds} s: {what}\n{status()}\n{log_of('release')}")
        time.sleep(0.05)


def processes(words: str) -> list[int]:
    """The processes of this system whose command line matches `words`."""
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            if re.match(words, path.read_text().replace("\0", " ")):
                found.append(int(path.parent.name))
    return found


def sleeps() -> bool:
    return bool(processes("sleep 7777"))


def leftovers() -> list[str]:
    found = [*DATA.glob("apps/shop/outside-*"), *Path("/run/systemd/system").glob("quorate-shop-*")]
    names = [str(it) for it in found]
    if IS_CONTAINER:
        names += output(*CLIENT, "ps", "--all", "--quiet", "--filter=label=quorate.beside").split()
    if BACKEND == "unit":
        names += output("systemctl", "list-units", "--all", "--no-legend", "quorate-shop-*").splitlines()
    return names


def build_image() -> None:
    """Its entrypoint accepts no other command, and it has two tags."""
    root = Path("/srv/image")
    (root / "bin").mkdir(parents=True)
    for program in ("/bin/busybox", "/usr/bin/sqlite3"):
        shutil.copy(program, root / "bin")
        libraries = subprocess.run(["ldd", program], capture_output=True, text=True, check=False).stdout
        for library in re.findall(r"/\S+", libraries):
            output("install", "-D", library, f"{root}{library}")
    for name in ("sh", "cat", "id", "sleep", "hostname", "head"):
        (root / "bin" / name).symlink_to("busybox")
    output("tar", "--create", "--file=/srv/image.tar", f"--directory={root}", ".")
    quiet = ["--quiet"] if BACKEND == "podman" else []
    for version in ("1", "2"):
        changes = [f"ENTRYPOINT {json.dumps(SERVER)}", f"ENV OWN=own{version}", f"WORKDIR {WORK}", f"USER {UID}"]
        output(
            *CLIENT,
            "import",
            *quiet,
            *[f"--change={it}" for it in changes],
            "/srv/image.tar",
            f"localhost/shop:{version}",
        )


def write_units() -> None:
    for version in ("1", "2"):
        Path(f"/etc/systemd/system/shop@{version}.service").write_text(
            f"[Service]\nUser=nobody\nWorkingDirectory={WORK}\nEnvironment=OWN=own%i\nRuntimeDirectory=%p\n"
            f"PrivateTmp=yes\nExecStart={' '.join(SERVER)}\n"
        )
    output("systemctl", "daemon-reload")


def program(version: int) -> str:
    if IS_CONTAINER:
        return f'image = "localhost/shop:{version}"\nports = ["127.0.0.1:{PORT}:{PORT}"]\nmounts = ["{WORK}:{WORK}"]'
    if BACKEND == "unit":
        return f'unit = "shop@{version}.service"'
    start = json.dumps(["/bin/sh", "-c", f"{' '.join(SERVER)} & echo $! >pid # {version}"])
    return (
        f'user = "nobody"\ndir = "{WORK}"\nenv.OWN = "own{version}"\nbackend.start = {start}\n'
        'backend.stop = ["/bin/sh", "-c", "kill $(cat pid)"]\n'
        'backend.status = ["/bin/sh", "-c", "grep -qs httpd /proc/$(cat pid || echo none)/cmdline || exit 1"]'
    )


def apply(extra: str = "", version: int = 1) -> None:
    common = f'name = "shop"\nready = "http://127.0.0.1:{PORT}/"\nstop_within = "3s"\nttl = "10s"\n'
    done = quorate("app", "apply", "-", stdin=f"{common}{program(version)}\n{extra}\n".encode())
    assert done.returncode == 0, done.stderr


def with_data(extra: str = "") -> str:
    return (
        'database.main = { path = "main.db", copies = 1 }\nfiles = ["uploads"]\n'
        f'secrets = ["WORD"]\nsecret_files = ["KEY"]\n{extra}'
    )


def release(script: str) -> str:
    return f"release = {json.dumps(['sh', '-c', script])}"


def wait_until_ready() -> None:
    wait("the program is ready", lambda: "ready since" in status())


class Node:
    process: subprocess.Popen[bytes]

    @classmethod
    def start(cls, *wrapper: str) -> None:
        command = [*wrapper, BINARY, "up", "--apps", "--listen=127.0.0.1:4470"]
        with Path("/srv/node.log").open("a") as log:
            cls.process = subprocess.Popen(command, stdout=log, stderr=log)
        wait("the node starts", lambda: quorate("cluster", "status").returncode == 0)


def setUpModule() -> None:
    os.environ.update(QUORATE_DATA=str(DATA), QUORATE_HTTP=HTTP, HOME="/srv")
    WORK.mkdir(parents=True)
    os.chown(WORK, UID, UID)
    (WORK / "index.html").write_text("served")
    if ENGINE:
        os.environ["DOCKER_HOST"] = ENGINE.start().url
        build_image()
    if BACKEND == "unit":
        write_units()
    Node.start()
    DATA.chmod(0o711)
    assert quorate("cluster", "init").returncode == 0
    for name in ("WORD", "KEY"):
        wait("the secret is set", lambda: quorate("secret", "set", name, stdin=name.lower().encode()).returncode == 0)  # noqa: B023


class Case(unittest.TestCase):
    def tearDown(self) -> None:
        wait("nothing is left of the commands", lambda: not leftovers() and not sleeps())

    @classmethod
    def tearDownClass(cls) -> None:
        quorate("app", "remove", "shop")
        wait("the program ends", lambda: not processes(".*httpd") and not processes("quorate --guard"))

    def start_command(self, script: str = "trap '' TERM; sleep 7777") -> subprocess.Popen[bytes]:
        wait_until_ready()
        command = [BINARY, "app", "exec", "shop", "--", "sh", "-c", script]
        client = self.enterContext(subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.DEVNULL))
        self.addCleanup(client.kill)
        wait("the command runs", sleeps)
        return client


class Exec(Case):
    @classmethod
    def setUpClass(cls) -> None:
        apply(with_data('hostname = "till"'))

    def setUp(self) -> None:
        wait_until_ready()

    def test_it_has_what_the_program_has(self) -> None:
        done = shell(
            f"echo $(id -u) $PWD $OWN $WORD $(cat $KEY_FILE) $(hostname) $(busybox wget -qO- 127.0.0.1:{PORT});"
            'echo kept >"$QUORATE_FILES_1/a"; echo warning >/dev/stderr; exit 3'
        )
        expected = f"{UID} {WORK} own1 word key till served\n".encode()
        self.assertEqual((done.returncode, done.stdout, done.stderr), (3, expected, b"warning\n"))
        self.assertEqual(quorate("app", "exec", "shop", "--", "cat", "${QUORATE_FILES_1}/a").stdout, b"kept\n")
        self.assertEqual(Path("/run/shop").exists(), BACKEND == "unit")

    def test_streams_carry_any_bytes(self) -> None:
        data = os.urandom(5 << 20)
        self.assertTrue(shell("cat /dev/stdin", data).stdout == data)
        self.assertEqual(shell("head -c 3", data).stdout, data[:3])

    def test_unread_input_does_not_block_the_node(self) -> None:
        for _ in range(5):
            self.assertEqual(shell("sleep 1; cat; sleep 0.1", bytes(5 << 20)).stdout.count(0), 5 << 20)

    def test_a_slow_reader_gets_all_of_the_output(self) -> None:
        command = [BINARY, "app", "exec", "shop", "--", "head", "-c", "2000000", "/dev/zero"]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as client:
            time.sleep(6)
            self.assertEqual((len(client.communicate(timeout=60)[0]), client.returncode), (2_000_000, 0))

    def test_a_signal_and_leftover_processes_are_reported(self) -> None:
        self.assertEqual(shell("kill -TERM $$").returncode, 143)
        self.assertIn(b"left in the background", shell("sleep 7777 &").stderr)

    def test_a_missing_program_or_interpreter_is_named(self) -> None:
        (WORK / "manage").write_text("#!/usr/bin/ruby9\n")
        (WORK / "manage").chmod(0o755)
        for name, why in (("absent", b"`absent`: No such file"), ("./manage", b"interpreter /usr/bin/ruby9")):
            done = quorate("app", "exec", "shop", "--", name)
            self.assertEqual(done.returncode, 127)
            self.assertIn(why, done.stderr)

    def test_a_shell_has_a_terminal(self) -> None:
        with Terminal([BINARY, "app", "exec", "shop"]) as terminal:
            terminal.check_shell()
        wait("the shell's job is gone", lambda: not processes("sleep 600"))

    def test_an_interruption_is_no_end_of_input(self) -> None:
        client = self.start_command("trap '' TERM; sleep 7777 & cat; echo >complete")
        client.kill()
        wait("it is killed", lambda: not sleeps())
        self.assertFalse((WORK / "complete").exists())

    def test_a_stop_lets_it_save_its_work(self) -> None:
        client = self.start_command("trap 'sleep 1; echo >saved; exit' TERM; sleep 7777 & wait")
        quorate("app", "stop", "shop")
        self.addCleanup(quorate, "app", "start", "shop")
        self.assertEqual(client.wait(30), 5)
        wait("it has saved", (WORK / "saved").exists, 10)

    def test_it_ends_when_the_program_crashes(self) -> None:
        client = self.start_command()
        os.kill(processes("/bin/busybox httpd")[0], signal.SIGKILL)
        self.assertEqual(client.wait(60), 5)

    def test_its_commits_wait_for_the_node_and_it_ends_with_the_lease(self) -> None:
        told = WORK / "told"
        insert = "PRAGMA synchronous=OFF; CREATE TABLE IF NOT EXISTS t (x); INSERT INTO t VALUES (1)"
        self.start_command(f"trap '' TERM; sleep 7777 & while {SQL} '{insert}'; do echo >>told; done; wait")
        wait("it commits", told.exists)
        Node.process.send_signal(signal.SIGSTOP)
        self.addCleanup(Node.process.send_signal, signal.SIGCONT)
        time.sleep(0.5)
        acknowledged = told.stat().st_size
        time.sleep(10)
        survives = sleeps()
        Node.process.send_signal(signal.SIGCONT)
        self.assertEqual((survives, told.stat().st_size), (False, acknowledged))

    def test_it_ends_when_the_node_is_killed(self) -> None:
        # A custom backend's command is the watchdog's child, and has no proxy.
        for others in ("(?!)", "quorate --guarding", "quorate --(guard|stand-in)")[: 2 if BACKEND == "custom" else 3]:
            with self.subTest(others):
                self.start_command()
                for process in [Node.process.pid, *processes(others)]:
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(process, signal.SIGKILL)
                Node.process.wait()
                time.sleep(5)
                survives = sleeps()
                Node.start()
                self.assertFalse(survives)
                wait("the program runs again", lambda: shell("exit 0").returncode == 0)
                self.assertEqual(leftovers(), [])


class Release(Case):
    def setUp(self) -> None:
        self.addCleanup(self.tearDownClass)

    def test_it_runs_once_before_each_version(self) -> None:
        script = (
            f"busybox wget -qO- 127.0.0.1:{PORT}; echo migrating $OWN $QUORATE_JOB $WORD $(cat $KEY_FILE);"
            f"{SQL} \"CREATE TABLE IF NOT EXISTS versions (x); INSERT INTO versions VALUES ('$OWN')\""
        )
        for version, extra, expected in ((1, "", "own1"), (1, 'env.A = "b"', "own1"), (2, "", "own1 own2")):
            apply(with_data(f"{release(script)}\n{extra}"), version)
            running = f"own{version}{'b' if extra else ''}\n".encode()
            wait("that version runs", lambda: shell("echo $OWN$A").stdout == running)  # noqa: B023
            self.assertEqual(shell(f"{SQL} 'SELECT x FROM versions'").stdout.decode().split(), expected.split())
        self.assertIn("migrating own2 release word key", log_of("release"))
        self.assertNotIn("served", log_of("release"))

    def test_a_failure_keeps_the_program_from_starting(self) -> None:
        apply(release("echo no such column >&2; exit 4"))
        wait("the failure is shown", lambda: re.search("release command (exited with code 4|has failed)", status()))
        self.assertIn("no such column", log_of("release"))
        self.assertEqual(processes("/bin/busybox httpd"), [])

    def test_a_stop_interrupts_it(self) -> None:
        apply(release("sleep 7777"))
        wait("it runs", sleeps)
        quorate("app", "stop", "shop")
        wait("it ends", lambda: not sleeps(), 10)

    @unittest.skipUnless(IS_CONTAINER, "only containers have networks")
    def test_one_that_cannot_start_has_not_failed(self) -> None:
        apply(f'{release("echo at last")}\nnetwork = "back"')
        wait("the cause is shown", lambda: "there is no network `back`" in status())
        output(*CLIENT, "network", "create", *(["--disable-dns"] if BACKEND == "podman" else []), "back")
        wait("it runs without a restart", lambda: "at last" in log_of("release"), 90)


class Jobs(Case):
    def test_jobs_report_their_output_and_outcome(self) -> None:
        def job(name: str, script: str, within: str) -> str:
            run = json.dumps(["sh", "-c", script])
            return f'job.{name} = {{ schedule = "* * * * *", run = {run}, within = "{within}" }}\n'

        apply(job("mail", "cat; echo sent by $QUORATE_JOB; exit 9", "1m") + job("slow", "sleep 7777", "5s"))
        wait("both have ended", lambda: "timed out" in status() and "code 9" in status(), 100)
        self.assertIn("sent by mail", log_of("mail"))
        self.assertFalse(sleeps())


@unittest.skipUnless(IS_CONTAINER and Path("/dev/fuse").exists(), "needs a container and FUSE")
class Volume(Case):
    def test_commands_share_the_volume(self) -> None:
        apply('volume.data = { path = "/data", copies = 1, size = "1GB" }\n' + release("echo schema >/data/a"))
        done = quorate("app", "exec", "shop", "--", "cat", "${QUORATE_VOLUME_DATA}/a")
        self.assertEqual((done.stdout, done.stderr), (b"schema\n", b""))


class Pool(Case):
    def test_a_command_runs_beside_an_instance(self) -> None:
        apply('mode = "pool"')
        done = shell("echo $OWN; exit 6")
        self.assertEqual((done.returncode, done.stdout), (6, b"own1\n"))


def latest_usage() -> tuple[int, int]:
    """The program's thousandths of a core and its bytes, or -1 for both before the first sample."""
    lines = quorate("app", "usage", "shop", "--json").stdout.splitlines()
    samples = [sample for line in lines for sample in json.loads(line)["samples"]]
    return (samples[-1]["millicores"], samples[-1]["memory_bytes"]) if samples else (-1, -1)


def metric(name: str) -> float:
    request = urllib.request.Request(f"http://{HTTP}/metrics", headers=owner_headers(DATA))
    with urllib.request.urlopen(request) as response:
        found = re.search(rf'^{name}{{app="shop"}} (\S+)$', response.read().decode(), re.MULTILINE)
    assert found, f"{name} is missing"
    return float(found[1])


class Usage(Case):
    def check_figures(self) -> None:
        """The server's grandchild takes 40 MB, and spins for as long as a file exists."""
        script = WORK / "cgi-bin/load"
        script.parent.mkdir(exist_ok=True)
        script.write_text(
            "#!/bin/sh\nheld=$(busybox yes | head -c 40000000)\necho\nwhile [ -e /srv/work/busy ]; do :; done\n"
        )
        script.chmod(0o755)
        apply()
        wait("the program is measured", lambda: latest_usage()[1] > 0)
        self.assertLess(latest_usage()[1], 20_000_000)
        (WORK / "busy").touch()
        with socket.create_connection(("127.0.0.1", PORT)) as client:
            client.sendall(b"GET /cgi-bin/load HTTP/1.0\r\n\r\n")
            wait("the load shows", lambda: 100 < latest_usage()[0] < 1_200 and latest_usage()[1] > 35_000_000)
            self.assertGreater(metric("quorate_app_memory_bytes"), 35_000_000)
            self.assertGreater(metric("quorate_app_cpu_cores"), 0)
            (WORK / "busy").unlink()
        wait("the load is gone", lambda: 0 <= latest_usage()[0] < 50 and latest_usage()[1] < 20_000_000)

    @unittest.skipIf(BACKEND == "custom", "its processes are unknown")
    def test_a_program_is_measured_with_its_children(self) -> None:
        self.check_figures()

    @unittest.skipUnless(IS_CONTAINER, "only an engine has figures of its own")
    def test_a_node_that_cannot_see_the_container_asks_the_engine(self) -> None:
        Node.process.terminate()
        Node.process.wait()
        Node.start("unshare", "--pid", "--fork", "--mount-proc")
        try:
            self.check_figures()
        finally:
            os.kill(processes(f"{BINARY} up")[0], signal.SIGTERM)
            Node.process.wait()
            Node.start()

    @unittest.skipUnless(BACKEND == "custom", "the others are measured")
    def test_a_custom_backend_is_refused(self) -> None:
        apply()
        self.assertIn(b"custom `backend`", quorate("app", "usage", "shop").stderr)


@unittest.skipUnless(BACKEND == "unit", "only systemd has dynamic users")
class DynamicUser(Case):
    def test_a_command_has_the_user_and_the_secrets_of_the_unit(self) -> None:
        # systemd does this on a real machine, and credentials need it.
        output("mount", "--make-rshared", "/run")
        Path("/etc/systemd/system/shop@3.service").write_text(
            f"[Service]\nDynamicUser=yes\nStateDirectory=shop\nExecStart={' '.join(SERVER)}\n"
        )
        apply('secret_files = ["KEY"]\n' + release("cat $KEY_FILE >$STATE_DIRECTORY/copy"), version=3)
        done = shell("echo $(id -u) $(cat $KEY_FILE $STATE_DIRECTORY/copy)")
        owner = Path(f"/proc/{processes('/bin/busybox httpd')[0]}").stat().st_uid
        self.assertEqual(done.stdout.decode(), f"{owner} keykey\n")


if __name__ == "__main__":
    unittest.main(verbosity=2, warnings="ignore")
