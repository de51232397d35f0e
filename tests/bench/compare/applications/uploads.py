"""The third-party programs of `programs.py` that keep files next to their database."""

import base64
import hashlib
import json
import shutil
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlencode

from booted import DATA, Packaged
from client import request
from packages import from_conda_forge, from_pypi
from quorate_harness import Failure, must
from quorate_harness.cluster import NAME, PORT
from quorate_harness.machines import ADDRESS
from real_programs import JSON, PASSWORD, READING, Program


def contents(mark: str) -> str:
    """Returns up to 200 kB that no other upload shares."""
    stream = hashlib.shake_128(mark.encode())
    return stream.hexdigest(1 + stream.digest(1)[0] ** 3 // 166)


class Uploads(Program):
    """A write counts as stored only if its file can be downloaded, with the right contents."""

    settings = ('files = ["data"]',)

    def __init__(self) -> None:
        self.headers: dict[str, str] = {}
        self.urls: dict[str, str] = {}
        self._intact: set[str] = set()

    def upload(self, path: str, field: str, mark: str) -> str:
        part = f'Content-Disposition: form-data; name="{field}"; filename="{mark}.txt"'
        body = f"--part\r\n{part}\r\n\r\n{contents(mark)}\r\n--part--\r\n"
        return request("POST", path, body, {**self.headers, "Content-Type": "multipart/form-data; boundary=part"})

    def read(self) -> str:
        for mark, url in list(self.urls.items()):
            with suppress(Failure):
                if mark in self._intact or request("GET", url, None, self.headers, timeout_s=READING) == contents(mark):
                    self._intact.add(mark)
        return " ".join(self._intact)

    def read_all(self) -> str:
        self._intact.clear()
        return self.read()


class Filepond(Uploads):
    """An upload service for Django, in a project with the default settings."""

    VERSION = "0.5.2"
    title = f"Django with django-drf-filepond {VERSION} (PyPI): uploads"
    pause = 0.1

    def __init__(self) -> None:
        super().__init__()
        self.commands = from_pypi("django-drf-filepond", self.VERSION)

    def prepare(self, database: Path, home: Path) -> list[str | Path]:
        must(self.commands / "django-admin", "startproject", "shop", home)
        with (home / "shop/settings.py").open("a") as settings:
            settings.write(
                "import os\nALLOWED_HOSTS = ['*']\nINSTALLED_APPS += ['django_drf_filepond']\n"
                "DATABASES['default']['NAME'] = os.environ['QUORATE_DATABASE_MAIN']\n"
                "DJANGO_DRF_FILEPOND_UPLOAD_TMP = os.environ['QUORATE_FILES_1'] + '/new'\n"
                "DJANGO_DRF_FILEPOND_FILE_STORE_PATH = os.environ['QUORATE_FILES_1'] + '/stored'\n"
                "ROOT_URLCONF = 'django_drf_filepond.urls'\n"
            )
        manage: list[str | Path] = [self.commands / "python", home / "manage.py"]
        paths = {"QUORATE_DATABASE_MAIN": str(database), "QUORATE_FILES_1": str(database.with_name("data"))}
        must(*manage, "migrate", env=paths)
        return [*manage, "runserver", "--noreload", f"0.0.0.0:{PORT}"]

    def write(self, mark: str) -> str:
        self.urls[mark] = f"/restore/?id={self.upload('/process/', 'filepond', mark)}"
        return mark


class FilepondInService(Filepond):
    """The project is in the replicated directory, where the sandbox of the packaged unit lets it write."""

    cluster = Packaged
    title = f"{Filepond.title}, under the packaged systemd unit"

    def prepare(self, database: Path, home: Path) -> list[str | Path]:
        database.with_name("data").mkdir()
        _, _, *arguments = super().prepare(database, database.with_name("data"))
        # The virtual environment's interpreter may be in a home directory, which the unit hides.
        modules = next(self.commands.parent.glob("lib/*/site-packages"))
        manage = DATA / "apps" / NAME / "files/data/manage.py"
        return ["env", f"PYTHONPATH={modules}", "/usr/bin/python3", manage, *arguments]


class Gitea(Uploads):
    """Code hosting, in Go. It creates its own database. A write is an attachment, or else the push of a branch."""

    VERSION = "1.25.5"
    title = f"Gitea {VERSION} (conda-forge): pushes and attachments"
    pause = 0.3
    ISSUES = "/api/v1/repos/owner/shop/issues"

    def __init__(self) -> None:
        super().__init__()
        self.commands = from_conda_forge("gitea", self.VERSION)
        self.home, self.remote = Path(), ""

    def prepare(self, database: Path, home: Path) -> list[str | Path]:
        self.home, work = home, home / "gitea"
        work.mkdir()
        (home / "app.ini").write_text(
            f"[server]\nHTTP_PORT = {PORT}\nDISABLE_SSH = true\n[security]\nINSTALL_LOCK = true\n"
            "[cron.update_checker]\nENABLED = false\n[log]\nLEVEL = Warn\n"
            f"[database]\nDB_TYPE = sqlite3\nPATH = {work}/main.db\n"
        )
        # Git's hooks contain absolute paths, which are equal on real machines.
        script = 'mount --bind "$QUORATE_FILES_1/.." "$0" && exec gitea web --work-path "$0" --config "$1"'
        variables = [f"PATH={self.commands}:/usr/bin:/bin", "GITEA_I_AM_BEING_UNSAFE_RUNNING_AS_ROOT=true"]
        return ["env", *variables, "unshare", "--mount", "sh", "-c", script, work, home / "app.ini"]

    def begin(self) -> None:
        form = {"user_name": "owner", "email": "owner@shop.test", "password": PASSWORD, "retype": PASSWORD}
        # It answers with a redirection.
        with suppress(Failure):
            kind = {"Content-Type": "application/x-www-form-urlencoded"}
            request("POST", "/user/sign_up", urlencode(form), kind, timeout_s=READING)
        login = {**JSON, "Authorization": f"Basic {base64.b64encode(f'owner:{PASSWORD}'.encode()).decode()}"}
        scopes = json.dumps({"name": "test", "scopes": ["all"]})
        token = json.loads(request("POST", "/api/v1/users/owner/tokens", scopes, login, timeout_s=READING))["sha1"]
        request("POST", "/api/v1/user/repos", json.dumps({"name": "shop", "auto_init": True}), login, timeout_s=READING)
        request("POST", self.ISSUES, json.dumps({"title": "Attachments"}), login, timeout_s=READING)
        self.headers["Authorization"] = f"token {token}"
        self.remote = f"http://owner:{token}@{ADDRESS}:{PORT}/owner/shop.git"
        self.git("clone", "--bare", self.remote, "client")

    def git(self, *words: str) -> str:
        options = ["-c", "user.name=owner", "-c", "user.email=owner@shop.test", "-c", "http.proxy="]
        return must("git", "-C", self.home, *options, *words, timeout_s=READING).strip()

    def write(self, mark: str) -> str:
        if mark.endswith("0end"):
            commit = self.git("-C", "client", "commit-tree", "HEAD^{tree}", "-p", "HEAD", "-m", mark)
            return self.git("-C", "client", "push", self.remote, f"{commit}:refs/heads/{mark}")
        attachment = json.loads(self.upload(f"{self.ISSUES}/1/assets", "attachment", mark))
        self.urls[mark] = f"/attachments/{attachment['uuid']}"
        return mark

    def read(self) -> str:
        # A clone fails if any branch refers to a missing object.
        shutil.rmtree(self.home / "check", ignore_errors=True)
        self.git("clone", "--bare", self.remote, "check")
        return self.git("-C", "check", "log", "--all", "--format=%s") + super().read()
