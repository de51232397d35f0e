"""The third-party programs that `programs.py` runs, and how to install, start, write to and read each.

All programs are unmodified and are accessed through their own HTTP interfaces.
"""

import base64
import json
import re
import shutil
import sqlite3
from abc import ABC, abstractmethod
from contextlib import closing
from pathlib import Path
from urllib.parse import urlencode

from booted import Podman
from client import request
from packages import debian_version, from_debian, from_npm, from_pypi, library_path
from quorate_harness import Failure, must
from quorate_harness.cluster import PORT, Cluster
from quorate_harness.machines import ADDRESS

JSON = {"Content-Type": "application/json"}
PASSWORD = "for-this-run"
# Timeout in seconds for reading all of a program's data.
READING = 60


class Program(ABC):
    """A third-party program. The constructor installs it."""

    title: str
    cluster: type[Cluster] = Cluster
    # Further lines of its definition.
    settings: tuple[str, ...] = ()
    # Seconds between writes.
    pause = 0.01

    @abstractmethod
    def prepare(self, database: Path, home: Path) -> list[str | Path]:
        """Writes its settings in `home`, and any first database. Returns the command that runs it on any machine."""

    def begin(self) -> None:
        """Performs any client setup that is needed before the first write."""

    @abstractmethod
    def write(self, mark: str) -> str:
        """Stores `mark` through the program. Raises `Failure` unless the program acknowledges the write."""

    @abstractmethod
    def read(self) -> str:
        """Returns a text that contains every stored mark."""

    def read_all(self) -> str:
        """As `read`, but relies on no earlier check."""
        return self.read()


def execute(database: Path, script: str) -> None:
    with closing(sqlite3.connect(database)) as connection:
        connection.executescript(script)


def with_database(option: str, *words: str | Path) -> list[str | Path]:
    """The command with one more word: `option` and the path that the database has on the machine."""
    return ["sh", "-c", f'exec "$@" "{option}$QUORATE_DATABASE_MAIN"', "sh", *words]


class PowerDns(Program):
    """A name server, in C++, with several connections. Each write is a record of a zone."""

    ZONES = "/api/v1/servers/localhost/zones"
    ZONE = "shop.test."

    def __init__(self) -> None:
        self.root = from_debian("pdns-server", "pdns-backend-sqlite3")
        self.title = f"PowerDNS {debian_version(self.root)} (Debian), which uses `synchronous=OFF`"
        self.headers = {**JSON, "X-API-Key": PASSWORD}

    def prepare(self, database: Path, home: Path) -> list[str | Path]:
        execute(database, (self.root / "usr/share/pdns-backend-sqlite3/schema/schema.sqlite3.sql").read_text())
        settings = {
            "module-dir": next(self.root.glob("usr/lib/*/pdns")),
            "launch": "gsqlite3",
            "api": "yes",
            "api-key": PASSWORD,
            "webserver-address": "0.0.0.0",
            "webserver-port": PORT,
            "webserver-allow-from": f"{ADDRESS}/24",
            "security-poll-suffix": "",
            "disable-syslog": "yes",
        }
        (home / "pdns.conf").write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        # Each machine has its own control socket directory.
        script = 'exec "$@" --socket-dir="$QUORATE_DATA" --gsqlite3-database="$QUORATE_DATABASE_MAIN"'
        server = self.root / "usr/sbin/pdns_server"
        return [
            "sh",
            "-c",
            script,
            "sh",
            "env",
            f"LD_LIBRARY_PATH={library_path(self.root)}",
            server,
            f"--config-dir={home}",
        ]

    def begin(self) -> None:
        zone = {"name": self.ZONE, "kind": "Native", "nameservers": [f"ns.{self.ZONE}"]}
        request("POST", self.ZONES, json.dumps(zone), self.headers, timeout_s=READING)

    def write(self, mark: str) -> str:
        records = [{"content": "192.0.2.1", "disabled": False}]
        change = {"name": f"{mark}.{self.ZONE}", "type": "A", "ttl": 60, "changetype": "REPLACE", "records": records}
        return request("PATCH", f"{self.ZONES}/{self.ZONE}", json.dumps({"rrsets": [change]}), self.headers)

    def read(self) -> str:
        return request("GET", f"{self.ZONES}/{self.ZONE}", headers=self.headers, timeout_s=READING)


class Isso(Program):
    """Comments for web pages, in Python, with a new connection for each statement. Each write is a comment."""

    VERSION = "0.14.0"
    title = f"Isso {VERSION} (PyPI)"

    def __init__(self) -> None:
        self.command = from_pypi("isso", self.VERSION) / "isso"

    def prepare(self, database: Path, home: Path) -> list[str | Path]:
        settings = home / "isso.cfg"
        settings.write_text(
            f"[general]\ndbpath = $QUORATE_DATABASE_MAIN\nhost = http://127.0.0.1:{PORT}/\n"
            f"[server]\nlisten = http://0.0.0.0:{PORT}\n[guard]\nenabled = false\n"
        )
        # Isso creates its tables in an empty database.
        return [self.command, "-c", settings, "run"]

    def write(self, mark: str) -> str:
        return request("POST", "/new?uri=/page", json.dumps({"text": mark, "title": "A page"}), JSON)

    def read(self) -> str:
        return request("GET", "/?uri=/page&plain=1", timeout_s=READING)


class Datasette(Program):
    """Tables on the web, in Python, with one connection that writes and several that read. Each write is a row."""

    VERSION = "1.0a41"
    title = f"Datasette {VERSION} (PyPI)"

    def __init__(self) -> None:
        self.command = from_pypi("datasette", self.VERSION) / "datasette"

    def prepare(self, database: Path, home: Path) -> list[str | Path]:
        execute(database, "CREATE TABLE notes (id INTEGER PRIMARY KEY, text TEXT)")
        settings = home / "datasette.json"
        settings.write_text(
            json.dumps({"permissions": {"insert-row": True}, "settings": {"sql_time_limit_ms": 30_000}})
        )
        return with_database("", self.command, "serve", "--host", "0.0.0.0", "--port", str(PORT), "--config", settings)

    def write(self, mark: str) -> str:
        return request("POST", "/main/notes/-/insert", json.dumps({"row": {"text": mark}}), JSON)

    def read(self) -> str:
        query = urlencode({"sql": "SELECT group_concat(text, ' ') FROM notes"})
        return request("GET", f"/main/-/query.json?{query}", timeout_s=READING)


class Fossil(Program):
    """Version control, in C, with a process for each request and an SQLite of its own. Each write is a wiki page."""

    def __init__(self) -> None:
        self.root = from_debian("fossil")
        self.title = f"Fossil {debian_version(self.root)} (Debian), which uses `synchronous=NORMAL`"
        self.headers = {
            "Authorization": f"Basic {base64.b64encode(f'owner:{PASSWORD}'.encode()).decode()}",
            "Content-Type": "application/x-www-form-urlencoded",
            "Referer": f"http://{ADDRESS}:{PORT}/wikiedit",
        }

    def prepare(self, database: Path, home: Path) -> list[str | Path]:
        variables = [f"LD_LIBRARY_PATH={library_path(self.root)}", f"FOSSIL_HOME={home}", "FOSSIL_USER=owner"]
        fossil: list[str | Path] = ["env", *variables, self.root / "usr/bin/fossil"]
        must(*fossil, "init", "--admin-user", "owner", database)
        must(*fossil, "user", "password", "owner", PASSWORD, "-R", database)
        # What "Allow HTTP_AUTHENTICATION authentication" on its page of settings does.
        execute(database, "INSERT INTO config (name, value) VALUES ('http_authentication_ok', 1)")
        return with_database("", *fossil, "server", "--nojail", "--port", str(PORT))

    def write(self, mark: str) -> str:
        page = urlencode({"page": mark, "content": "A page", "mimetype": "text/plain", "isnew": 1})
        answer = request("POST", "/wikiajax/save", page, self.headers)
        # Fossil returns some errors with a success status.
        if f'"name": "{mark}"' not in answer:
            raise Failure(f"the page was not saved: {answer[:300]}")
        return answer

    def read(self) -> str:
        return request("GET", "/wikiajax/list", headers=self.headers, timeout_s=READING)


class FossilInContainer(Fossil):
    """Its image has only Fossil, a shell and their libraries."""

    cluster = Podman
    settings = ('env = { FOSSIL_HOME = "/tmp", FOSSIL_USER = "owner", PATH = "/bin" }',)

    def __init__(self) -> None:
        super().__init__()
        self.title += ", in a podman container"

    def prepare(self, database: Path, home: Path) -> list[str | Path]:
        super().prepare(database, home)
        image = home / "image"
        for folder in ("bin", "tmp"):
            (image / folder).mkdir()
        for program in (Path("/bin/sh"), self.root / "usr/bin/fossil"):
            shutil.copy(program, image / "bin")
            for library in re.findall(r"/\S+", must("ldd", program, env={"LD_LIBRARY_PATH": library_path(self.root)})):
                must("install", "-D", library, f"{image}{library.removeprefix(str(self.root))}")
        return with_database("", "fossil", "server", "--nojail", "--port", str(PORT))


class Soul(Program):
    """A REST server for SQLite, in JavaScript, on better-sqlite3. Each write is a row."""

    VERSION = "0.8.2"
    title = f"Soul {VERSION} (npm), on better-sqlite3"

    def __init__(self) -> None:
        self.command = from_npm("soul-cli", self.VERSION, {"better-sqlite3": "12", "bcrypt": "6"}) / "soul"

    def prepare(self, database: Path, home: Path) -> list[str | Path]:
        execute(database, "CREATE TABLE notes (id INTEGER PRIMARY KEY, text TEXT)")
        return with_database("--database=", self.command, "--port", str(PORT))

    def write(self, mark: str) -> str:
        return request("POST", "/api/tables/notes/rows", json.dumps({"fields": {"text": mark}}), JSON)

    def read(self) -> str:
        return request("GET", "/api/tables/notes/rows?_limit=1000000", timeout_s=READING)
