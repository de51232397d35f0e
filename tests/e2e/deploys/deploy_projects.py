"""The two applications, and their good and broken versions."""

import json
import shutil
import sys
from abc import ABC, abstractmethod
from pathlib import Path

from deploy_images import IMAGE, write_base_layer, write_image
from deploy_site import HOST, NAME, PORT
from quorate_harness import TARGET, require, run

FAULTS = ("exits", "hangs", "answers-500", "failing-migration", "missing-interpreter")
SOURCES = Path(__file__).parent
# The system's own, which the nodes and the images have at this path too.
PYTHON = "/usr/bin/python3"
NODE = shutil.which("node") or "/usr/bin/node"
INSTALL_TIMEOUT_S = 600
FIRST_MIGRATION = "CREATE TABLE note (text TEXT NOT NULL)"
DJANGO_MIGRATION = """from django.db import migrations


class Migration(migrations.Migration):
    dependencies = {dependencies!r}
    operations = [migrations.RunSQL({statement!r})]
"""


class Project(ABC):
    """A developer's working directory, with the definition file beside it."""

    name: str
    packages: tuple[str, ...]
    libraries: str
    """The directory into which the packages are installed."""
    serve: str
    migrate: str
    settings: tuple[str, ...] = ()

    def __init__(self, home: Path, is_container: bool, has_database: bool) -> None:
        self.file = home / f"{NAME}.toml"
        self.image = home / "image.tar" if is_container else None
        self._source = home / "source"
        self._base_layer = home / "base-layer.tar"
        self._migrations = [FIRST_MIGRATION]
        shutil.copytree(SOURCES / self.name, self._source, ignore=shutil.ignore_patterns("__pycache__"))
        if is_container:
            write_base_layer(self._base_layer, self._runtime(), self.installed())
        else:
            shutil.copytree(self.installed(), self._source / self.libraries, symlinks=True)
        self.file.write_text("\n".join([*self._definition(is_container, has_database), ""]))

    @classmethod
    @abstractmethod
    def _install(cls, folder: Path) -> None: ...

    @abstractmethod
    def _runtime(self) -> list[Path]:
        """Returns the machine's files that an image needs, apart from shared libraries."""

    @abstractmethod
    def _write_migrations(self, folder: Path, statements: list[str]) -> None: ...

    @classmethod
    def installed(cls) -> Path:
        """Returns the directory of the packages. The first call downloads them."""
        folder = TARGET / "tools" / f"deploys-{cls.name}"
        stamp = folder / ".installed"
        if not stamp.exists() or stamp.read_text() != " ".join(cls.packages):
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir(parents=True)
            cls._install(folder)
            stamp.write_text(" ".join(cls.packages))
        return folder / cls.libraries

    def _definition(self, is_container: bool, has_database: bool) -> list[str]:
        lines = [f'name = "{NAME}"', f'http = {{ port = {PORT}, host = "{HOST}" }}', 'start_within = "10s"']
        if is_container:
            lines += [f'image = "{IMAGE}"', f'ports = ["{PORT}:{PORT}"]', 'release = ["/app/migrate"]']
        else:
            lines += ['artifact = "source"', 'run = ["./serve"]', 'release = ["./migrate"]']
        if has_database and is_container:
            lines += [f'mounts = ["/srv/{NAME}:/data"]', f'database.main.path = "/srv/{NAME}/main.db"']
            lines += ['env.DATABASE = "/data/main.db"']
        elif has_database:
            lines += ['database.main.path = "main.db"', 'env.DATABASE = "${QUORATE_DATABASE_MAIN}"']
        else:
            lines += ["overlap = true"]
        return [*lines, f'env.PORT = "{PORT}"', *self.settings]

    def write_version(self, number: int, fault: str | None, changes_schema: bool) -> None:
        """Prepares the next deploy. A good one that leaves the schema differs from the last good one by a line."""
        if changes_schema:
            self._migrations.append(f"ALTER TABLE note ADD COLUMN extra_{len(self._migrations)} TEXT")
        failing = ["ALTER TABLE absent ADD COLUMN extra TEXT"] if fault == "failing-migration" else []
        folder = self._source / "migrations"
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir()
        self._write_migrations(folder, self._migrations + failing)
        # The program selects the newest column, so it fails unless its migration has run.
        column = f"extra_{len(self._migrations) - 1}" if len(self._migrations) > 1 else "text"
        version = {"number": number, "fault": fault, "column": column}
        (self._source / "version.json").write_text(json.dumps(version))
        shell = "/usr/bin/absent-shell" if fault == "missing-interpreter" else "/bin/sh"
        for name, text in [("serve", f"#!{shell}\nexec {self.serve}"), ("migrate", f"#!/bin/sh\nexec {self.migrate}")]:
            (self._source / name).write_text(f"{text}\n")
            (self._source / name).chmod(0o755)
        if self.image:
            write_image(self.image, self._base_layer, self._source)


class Django(Project):
    name = "django"
    # Django 6 needs Python 3.12, and the system's may be older.
    packages = ("django>=5.2,<6.2", "gunicorn~=27.0")
    libraries = "venv"
    serve = "venv/bin/python -m gunicorn --bind 0.0.0.0:$PORT --threads 4 --preload django_shop:application"
    migrate = "venv/bin/python django_shop.py migrate"
    settings = (f'ready = "http://127.0.0.1:{PORT}/"',)

    @classmethod
    def _install(cls, folder: Path) -> None:
        run(PYTHON, "-m", "venv", "--without-pip", folder / "venv")
        pip = [sys.executable, "-m", "pip", "--python", folder / "venv/bin/python"]
        run(*pip, "install", *cls.packages, timeout=INSTALL_TIMEOUT_S)

    def _runtime(self) -> list[Path]:
        return [Path(PYTHON), Path(run(PYTHON, "-c", "import os; print(os.path.dirname(os.__file__))").strip())]

    def _write_migrations(self, folder: Path, statements: list[str]) -> None:
        (folder / "__init__.py").touch()
        for index, statement in enumerate(statements):
            dependencies = [("django_shop", f"{index - 1:04}_step")] if index else []
            text = DJANGO_MIGRATION.format(dependencies=dependencies, statement=statement)
            (folder / f"{index:04}_step.py").write_text(text)


class Express(Project):
    """It has no health check of its own, so only its trial notices that it answers 500."""

    name = "express"
    # libsql is SQLite with prebuilt binaries on npm.
    packages = ("express@5", "libsql@0.5")
    libraries = "node_modules"
    serve = f"{NODE} server.js"
    migrate = f"{NODE} migrate.js"

    @classmethod
    def _install(cls, folder: Path) -> None:
        npm = require("npm", "npm")
        run(npm, "install", "--no-audit", "--prefix", folder, *cls.packages, timeout=INSTALL_TIMEOUT_S)

    def _runtime(self) -> list[Path]:
        # Debian's build keeps a part of its JavaScript outside the executable.
        parts = [Path("/usr/share/nodejs", it) for it in ("acorn", "acorn-walk", "cjs-module-lexer", "undici")]
        return [Path(NODE), *filter(Path.exists, parts)]

    def _write_migrations(self, folder: Path, statements: list[str]) -> None:
        for index, statement in enumerate(statements):
            (folder / f"{index:04}.sql").write_text(statement)


PROJECTS: dict[str, type[Project]] = {"django": Django, "express": Express}
