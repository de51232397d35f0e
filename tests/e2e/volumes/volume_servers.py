"""Real servers that each hold a set of numbers in `$QUORATE_VOLUME_DATA`, and their clients.

They listen on all addresses, without passwords or with trivial ones, because they only run in the namespaces of a `Lan`.
"""

import hashlib
import imaplib
import json
import os
import random
import re
import select
import shlex
import socket
import sqlite3
import struct
import subprocess
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from quorate_harness import Failure, run
from volume_site import FILE_SERVER, HOST, HTTP, PORT

DATA = '"$QUORATE_VOLUME_DATA"'
LISTEN = 7000
REPLY_S = 20
CLIENT_ERRORS = (OSError, HTTPException, subprocess.SubprocessError, imaplib.IMAP4.error, Failure)

Address = tuple[str, int]
Add = Callable[[int], object]


def content(number: int) -> str:
    """Returns what is stored with a number. The lengths vary, so that records cross block boundaries."""
    return random.Random(number).randbytes(1 + number * 37 % 700).hex()


def intact(text: str) -> set[int]:
    """Returns the numbers of those records `NUMBER:CONTENT` in a text whose content is right."""
    return {int(number) for number, its in re.findall(r"\b(\d+):([0-9a-f]+)", text) if its == content(int(number))}


def record(number: int) -> str:
    return f"{number}:{content(number)}"


def expect(is_right: object, answer: object) -> None:
    if not is_right:
        raise Failure(f"unexpected answer: {answer!r}")


def request(address: Address, method: str, path: str, body: bytes | None = None) -> bytes:
    with closing(HTTPConnection(*address, timeout=REPLY_S)) as connection:
        connection.request(method, path, body, {"Host": HOST})
        response = connection.getresponse()
        answer = response.read()
    expect(response.status in (200, 204), (response.status, answer))
    return answer


class Server(ABC):
    user = ""
    ingress = f"tcp = [{{ listen = {LISTEN}, port = {PORT} }}]"
    ingress_port = LISTEN

    def __init__(self, home: Path) -> None:
        """`home` is a temporary directory outside the volume."""
        self.home = home

    @abstractmethod
    def script(self) -> str:
        """Returns the shell commands that run it on `PORT`."""

    def prepare(self, address: Address) -> None:
        """Creates what the first write needs."""
        self.numbers(address)

    @abstractmethod
    def session(self, address: Address, writer: int) -> AbstractContextManager[Add]:
        """Provides a function that returns once a number is acknowledged."""

    @abstractmethod
    def numbers(self, address: Address) -> set[int]:
        """Returns the numbers that it has with the right content."""

    @abstractmethod
    def verify(self, address: Address, directory: Path) -> list[str]:
        """Fails if the store is corrupt. Returns the traces of the last crash that did no lasting harm."""


class Sql(Server):
    """A database, used through its own shell."""

    columns = "n INT PRIMARY KEY, record VARCHAR(2000)"

    @abstractmethod
    def shell(self, address: Address) -> list[str]:
        """Returns a command that executes the statements on its input, and prints each result at once."""

    def ask(self, address: Address, statements: str) -> str:
        answer = run(*self.shell(address), input=f"{statements};\n")
        # The shell of H2 exits with 0 after an error.
        expect(not re.search("Error|Exception", answer), answer[-2000:])
        return answer

    def prepare(self, address: Address) -> None:
        self.ask(address, f"CREATE TABLE IF NOT EXISTS numbers ({self.columns})")

    @contextmanager
    def session(self, address: Address, writer: int) -> Iterator[Add]:
        pipe = subprocess.PIPE
        with subprocess.Popen(self.shell(address), 0, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT) as shell:

            def add(number: int) -> None:
                assert shell.stdin and shell.stdout
                shell.stdin.write(f"{self.insert(number)};\n".encode())
                answer = b""
                while not self.is_acknowledgement(answer):
                    is_readable = select.select([shell.stdout], [], [], REPLY_S)[0]
                    piece = os.read(shell.stdout.fileno(), 4096) if is_readable else b""
                    answer += piece
                    expect(piece and b"error" not in answer.lower(), answer)

            try:
                yield add
            finally:
                shell.kill()

    def insert(self, number: int) -> str:
        return f"INSERT INTO numbers VALUES ({number}, '{record(number)}')"

    @abstractmethod
    def is_acknowledgement(self, answer: bytes) -> bool: ...

    def numbers(self, address: Address) -> set[int]:
        return intact(self.ask(address, "SELECT record FROM numbers"))


class Postgres(Sql):
    user = "postgres"

    def __init__(self, home: Path) -> None:
        super().__init__(home)
        self.bin = max(Path("/usr/lib/postgresql").glob("*/bin/postgres")).parent

    def script(self) -> str:
        return f"""
            cd {DATA}
            if [ ! -d cluster ]; then
                {self.bin}/initdb --auth trust cluster
                echo 'host all all samenet trust' >> cluster/pg_hba.conf
            fi
            exec {self.bin}/postgres -D cluster -h '*' -p {PORT} -k ''
        """

    def connection(self, address: Address) -> list[str]:
        return ["-h", address[0], "-p", str(address[1]), "-U", "postgres"]

    def shell(self, address: Address) -> list[str]:
        return [f"{self.bin}/psql", *self.connection(address), "-XAt", "-v", "ON_ERROR_STOP=1"]

    def is_acknowledgement(self, answer: bytes) -> bool:
        return answer.endswith(b"INSERT 0 1\n")

    def verify(self, address: Address, directory: Path) -> list[str]:
        checks = ["--install-missing", "--heapallindexed", "--parent-check", "--table", "numbers"]
        run(self.bin / "pg_amcheck", *self.connection(address), *checks, "postgres")
        return []


class MariaDb(Sql):
    user = "mysql"

    def script(self) -> str:
        return f"""
            cd {DATA}
            [ -d db ] || {{ rm -rf new && mariadb-install-db --no-defaults --datadir="$PWD/new" && mv new db; }}
            exec /usr/sbin/mariadbd --no-defaults --datadir="$PWD/db" --port={PORT} --socket=socket \\
                --skip-grant-tables --skip-name-resolve
        """

    def shell(self, address: Address) -> list[str]:
        options = ["--batch", "--unbuffered", "--skip-column-names", "--skip-reconnect"]
        return ["mariadb", "--no-defaults", "-h", address[0], "-P", str(address[1]), *options, "test"]

    def insert(self, number: int) -> str:
        return f"{super().insert(number)} RETURNING 'stored'"

    def is_acknowledgement(self, answer: bytes) -> bool:
        return answer.endswith(b"stored\n")

    def verify(self, address: Address, directory: Path) -> list[str]:
        answer = self.ask(address, "CHECK TABLE numbers EXTENDED")
        expect(answer.split() == ["test.numbers", "check", "status", "OK"], answer)
        return []


class H2(Sql):
    JAVA = ("java", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-cp", "/usr/share/java/h2.jar")

    def script(self) -> str:
        options = f"-tcp -tcpPort {PORT} -tcpAllowOthers -ifNotExists -baseDir {DATA}"
        return f"exec {shlex.join(self.JAVA)} org.h2.tools.Server {options}"

    def shell(self, address: Address) -> list[str]:
        url = f"jdbc:h2:tcp://{address[0]}:{address[1]}/numbers;WRITE_DELAY=0"
        return [*self.JAVA, "org.h2.tools.Shell", "-url", url, "-user", "sa", "-password", "secret"]

    def is_acknowledgement(self, answer: bytes) -> bool:
        return b"(Update count: 1," in answer

    def numbers(self, address: Address) -> set[int]:
        return intact(self.ask(address, "maxwidth 2000\nSELECT record FROM numbers"))

    def verify(self, address: Address, directory: Path) -> list[str]:
        self.ask(address, "SCRIPT TO '/dev/null'")
        return []


class Redis(Server):
    def script(self) -> str:
        # With the default, `everysec`, it sometimes replies before it writes, and also loses that to a SIGKILL.
        log = "--appendonly yes --appendfsync no"
        return f"exec redis-server --port {PORT} --protected-mode no --dir {DATA} {log}"

    def ask(self, address: Address, *command: str) -> str:
        return run("redis-cli", "-e", "-h", address[0], "-p", address[1], *command)

    @contextmanager
    def session(self, address: Address, writer: int) -> Iterator[Add]:
        with socket.create_connection(address, REPLY_S) as link, link.makefile("rb") as answers:

            def add(number: int) -> None:
                link.sendall(f"SADD numbers {record(number)}\r\n".encode())
                answer = answers.readline()
                expect(answer == b":1\r\n", answer)

            yield add

    def numbers(self, address: Address) -> set[int]:
        return intact(self.ask(address, "smembers", "numbers"))

    def verify(self, address: Address, directory: Path) -> list[str]:
        run("redis-check-aof", directory / "appendonlydir/appendonly.aof.manifest")
        return []


class OpenLdap(Server):
    def script(self) -> str:
        return f"""
            cd {DATA}
            [ -f slapd.conf ] || printf '%s\\n' 'include /etc/ldap/schema/core.schema' 'modulepath /usr/lib/ldap' \\
                'moduleload back_mdb' 'database mdb' 'suffix o=test' 'rootdn cn=admin,o=test' 'rootpw secret' \\
                'directory .' 'maxsize 1073741824' > slapd.conf
            exec /usr/sbin/slapd -d 0 -f slapd.conf -h ldap://:{PORT}
        """

    def ask(self, address: Address, tool: str, *words: str, text: str = "") -> str:
        login = ["-x", "-H", f"ldap://{address[0]}:{address[1]}", "-D", "cn=admin,o=test", "-w", "secret"]
        return run(tool, *login, *words, input=text, timeout=REPLY_S)

    def prepare(self, address: Address) -> None:
        self.ask(address, "ldapadd", text="dn: o=test\nobjectClass: organization\n")

    @contextmanager
    def session(self, address: Address, writer: int) -> Iterator[Add]:
        entry = "dn: cn={},o=test\nobjectClass: person\nsn: {}\n"
        yield lambda number: self.ask(address, "ldapadd", text=entry.format(number, record(number)))

    def numbers(self, address: Address) -> set[int]:
        return intact(self.ask(address, "ldapsearch", "-LLL", "-o", "ldif-wrap=no", "-b", "o=test", "sn"))

    def verify(self, address: Address, directory: Path) -> list[str]:
        run("/usr/sbin/slapcat", "-f", "slapd.conf", cwd=directory)
        return []


class Dovecot(Server):
    def __init__(self, home: Path) -> None:
        super().__init__(home)
        self.log = home / "dovecot.log"
        self.lines_seen = 0

    def script(self) -> str:
        settings = f"""
            protocols = imap
            listen = *
            base_dir = $run
            state_dir = $run/state
            log_path = {self.log}
            ssl = no
            disable_plaintext_auth = no
            first_valid_uid = 1
            mail_location = maildir:~/Maildir
            passdb {{
                driver = static
                args = password=secret
            }}
            userdb {{
                driver = static
                args = uid=mail gid=mail home=$PWD/ada
            }}
            service imap-login {{
                inet_listener imap {{
                    port = {PORT}
                }}
            }}
        """
        # Each start has an empty directory for its sockets, as after a reboot. Without `user`, only root may enter
        # the application's directory, and the machines share their mounts, so the volume's path cannot be absolute.
        return f"""
            cd {DATA}
            chmod o+x .. ../..
            install -d -o mail -g mail ada
            run=$(mktemp -d -p {self.home})
            chmod 755 "$run"
            echo "{settings}" > "$run/conf"
            exec /usr/sbin/dovecot -F -c "$run/conf"
        """

    @contextmanager
    def login(self, address: Address) -> Iterator[imaplib.IMAP4]:
        imap = imaplib.IMAP4(*address, timeout=REPLY_S)
        with imap.sock, imap.file:
            imap.login("ada", "secret")
            yield imap

    @contextmanager
    def session(self, address: Address, writer: int) -> Iterator[Add]:
        with self.login(address) as imap:

            def add(number: int) -> None:
                answer = imap.append("INBOX", "", "", f"Subject: test\r\n\r\n{record(number)}\r\n".encode())
                expect(answer[0] == "OK", answer)

            yield add

    def numbers(self, address: Address) -> set[int]:
        with self.login(address) as imap:
            status, count = imap.select("INBOX")
            expect(status == "OK", count)
            if count == [b"0"]:
                return set()
            status, parts = imap.fetch("1:*", "BODY.PEEK[]")
            expect(status == "OK", parts[-1])
        return intact(" ".join(part[1].decode(errors="replace") for part in parts if isinstance(part, tuple)))

    def verify(self, address: Address, directory: Path) -> list[str]:
        lines = self.log.read_text().splitlines()
        new, self.lines_seen = lines[self.lines_seen :], len(lines)
        # Dovecot rebuilds a damaged index from the messages.
        return ["repaired index"] if any(re.search("corrupt|broken|fscking", it, re.IGNORECASE) for it in new) else []


class Git(Server):
    def script(self) -> str:
        return f"""
            cd {DATA}
            [ -d numbers.git ] || git init --bare numbers.git
            exec git daemon --reuseaddr --port={PORT} --base-path="$PWD" --export-all --enable=receive-pack
        """

    def git(self, directory: Path | str, *words: str) -> str:
        identity = ["-c", "user.name=Ada", "-c", "user.email=ada@example.org"]
        return run("git", "-C", directory, *identity, *words, timeout=REPLY_S)

    def url(self, address: Address) -> str:
        return f"git://{address[0]}:{address[1]}/numbers.git"

    @contextmanager
    def session(self, address: Address, writer: int) -> Iterator[Add]:
        work = self.home / f"writer{writer}"
        self.git(self.home, "init", work.name)

        def add(number: int) -> None:
            (work / "number").write_text(record(number))
            self.git(work, "add", "number")
            self.git(work, "commit", "-m", record(number))
            # The next push would bring back a lost commit, but not its tag.
            self.git(work, "push", self.url(address), f"HEAD:refs/heads/{work.name}", f"HEAD:refs/tags/{number}")

        yield add

    def numbers(self, address: Address) -> set[int]:
        with tempfile.TemporaryDirectory(dir=self.home) as clone:
            self.git(clone, "clone", "--mirror", self.url(address), ".")
            return intact(self.git(clone, "log", "--no-walk", "--tags", "--format=%s"))

    def verify(self, address: Address, directory: Path) -> list[str]:
        self.git(directory / "numbers.git", "fsck", "--full", "--strict")
        # Git never removes the lock of a killed process. Its administrator has to.
        locks = list(directory.glob("numbers.git/refs/**/*.lock"))
        for lock in locks:
            lock.unlink()
        return ["stale lock"] if locks else []


def varint(value: int) -> bytes:
    return bytes([value]) if value < 0x80 else bytes([value & 0x7F | 0x80]) + varint(value >> 7)


def field(tag: int, value: bytes) -> bytes:
    """Encodes a length-delimited field of a protobuf message."""
    return varint(tag << 3 | 2) + varint(len(value)) + value


class Prometheus(Server):
    ingress = HTTP
    ingress_port = 80

    def script(self) -> str:
        options = f"--web.listen-address=:{PORT} --web.enable-remote-write-receiver"
        return f"exec prometheus --config.file=/dev/null --storage.tsdb.path={DATA} {options}"

    @contextmanager
    def session(self, address: Address, writer: int) -> Iterator[Add]:
        labels = [(b"__name__", b"numbers"), (b"writer", b"%d" % writer)]
        series = b"".join(field(1, field(1, name) + field(2, value)) for name, value in labels)

        def add(number: int) -> None:
            # A series has at most one sample in each millisecond.
            time.sleep(0.001)
            sample = b"\x09" + struct.pack("<d", number) + b"\x10" + varint(time.time_ns() // 1_000_000)
            message = field(1, series + field(2, sample))
            # This is Snappy's format, with a single literal.
            body = varint(len(message)) + bytes([60 << 2, len(message) - 1]) + message
            request(address, "POST", "/api/v1/write", body)

        yield add

    def numbers(self, address: Address) -> set[int]:
        answer = json.loads(request(address, "GET", "/api/v1/query?query=numbers[1d]"))
        return {int(value) for series in answer["data"]["result"] for _, value in series["values"]}

    def verify(self, address: Address, directory: Path) -> list[str]:
        metrics = request(address, "GET", "/metrics").decode()
        return re.findall(r"^prometheus_tsdb_(\w+_corruptions)_total [1-9]", metrics, re.MULTILINE)


class Web(Server):
    ingress = HTTP
    ingress_port = 80

    def script(self) -> str:
        return f"exec {shlex.join(FILE_SERVER)}"

    def upload(self, number: int) -> bytes:
        return record(number).encode() * 30

    @contextmanager
    def session(self, address: Address, writer: int) -> Iterator[Add]:
        yield lambda number: request(address, "PUT", f"/{number}", self.upload(number))

    def numbers(self, address: Address) -> set[int]:
        digests = {int(name): its for name, its in json.loads(request(address, "GET", "/")).items()}
        return {number for number, its in digests.items() if its == hashlib.sha1(self.upload(number)).hexdigest()}

    def verify(self, address: Address, directory: Path) -> list[str]:
        with closing(sqlite3.connect(directory / "index.db")) as database:
            answer = database.execute("PRAGMA integrity_check").fetchall()
        expect(answer == [("ok",)], answer)
        return []


SERVERS: dict[str, Callable[[Path], Server]] = {
    "postgres": Postgres,
    "mariadb": MariaDb,
    "redis": Redis,
    "openldap": OpenLdap,
    "dovecot": Dovecot,
    "git": Git,
    "prometheus": Prometheus,
    "h2": H2,
    "web": Web,
}
