"""Uses each stack's program over HTTP, and checks that it has kept what it acknowledged.

A wrong answer raises `Failure`, and the errors of the request function pass through. After `prepare`, several threads
may write and read. A write that was not acknowledged may be repeated.
"""

import base64
import json
import random
import re
import struct
import uuid
import xmlrpc.client
import zlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from http.client import HTTPException
from pathlib import Path
from typing import Any
from urllib.parse import urlencode, urlsplit
from xml.parsers.expat import ExpatError

from quorate_harness import Failure, until

Request = Callable[[str, str, bytes | None, dict[str, str]], tuple[int, bytes]]
"""Takes a method, a path, a body and headers, and returns the status and the body. It sets `Host` itself."""

PROJECTS = Path(__file__).parent
USER = "tester"
PASSWORD = "a-password-for-tests"
EMAIL = "tester@shop.test"
FORM = {"Content-Type": "application/x-www-form-urlencoded"}
# Large enough for WordPress to make a thumbnail.
PICTURE_SIDE = 160


def _chunk(kind: bytes, contents: bytes) -> bytes:
    return struct.pack(">I", len(contents)) + kind + contents + struct.pack(">I", zlib.crc32(kind + contents))


def picture(number: int) -> bytes:
    """Returns a PNG file of 26 kB with gray noise, which depends only on `number`."""
    noise = random.Random(number)
    rows = b"".join(b"\0" + noise.randbytes(PICTURE_SIDE) for _ in range(PICTURE_SIDE))
    header = struct.pack(">IIBBBBB", PICTURE_SIDE, PICTURE_SIDE, 8, 0, 0, 0, 0)
    chunks = [_chunk(b"IHDR", header), _chunk(b"IDAT", zlib.compress(rows, 0)), _chunk(b"IEND", b"")]
    return b"\x89PNG\r\n\x1a\n" + b"".join(chunks)


def _number_in(text: str) -> int:
    return int(re.findall(r"picture-(\d+)", text)[0])


def _require_all(what: str, acknowledged: set[int], found: set[int]) -> None:
    if lost := sorted(acknowledged - found):
        raise Failure(f"{len(lost)} acknowledged writes have no {what}, the first of them {lost[:20]}")


class Stack(ABC):
    directory: Path
    """The Compose project. Run a copy of it, since a stack may write there."""
    web: str
    """The service and the container's port that answer requests."""
    port: int
    """The port that plain Compose publishes."""

    def __init__(self, request: Request) -> None:
        self._request = request

    @abstractmethod
    def prepare(self) -> None:
        """Waits for a new program to start, and sets it up. Call it once."""

    @abstractmethod
    def write(self, number: int) -> None:
        """Stores a row and a file, and raises unless the program acknowledges both."""

    @abstractmethod
    def read(self, number: int) -> None:
        """Reads a typical page, whether or not `number` has been written."""

    @abstractmethod
    def verify(self, acknowledged: set[int]) -> None:
        """Raises unless these writes are there, and every file to which any row refers is intact."""

    def _send(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        headers: dict[str, str] | None = None,
        *,
        expect: int = 200,
    ) -> bytes:
        status, answer = self._request(method, path, body, headers or {})
        if status != expect:
            raise Failure(f"{method} {path} answered {status}: {answer[:300]!r}")
        return answer

    def _read_page(self, path: str, text: str) -> bytes:
        page = self._send("GET", path)
        if text.encode() not in page:
            raise Failure(f"{path} lacks {text!r}: {page[:300]!r}")
        return page

    def _await_page(self, path: str, text: str) -> None:
        errors = (Failure, OSError, HTTPException)
        until(f"{path} is served", lambda: self._read_page(path, text), interval_s=0.5, tolerate=errors)

    def _check_original(self, path: str, number: int) -> None:
        contents = self._send("GET", path)
        if contents != picture(number):
            raise Failure(f"{path} has {len(contents)} bytes that are not picture {number}")

    def _check_thumbnail(self, path: str) -> None:
        contents = self._send("GET", path)
        if not contents.startswith(b"\x89PNG") or not contents.endswith(_chunk(b"IEND", b"")):
            raise Failure(f"{path} has {len(contents)} bytes that are not a complete picture")


class WordPress(Stack):
    """A write is a picture in the media library, and a post that shows it. XML-RPC needs no cookies."""

    directory = PROJECTS / "wordpress"
    web = "wordpress:80"
    port = 8080
    _title = "A replicated blog"

    def prepare(self) -> None:
        self._await_page("/wp-admin/install.php?step=1", "weblog_title")
        form = {
            "weblog_title": self._title,
            "user_name": USER,
            "admin_password": PASSWORD,
            "admin_password2": PASSWORD,
            "admin_email": EMAIL,
        }
        self._send("POST", "/wp-admin/install.php?step=2", urlencode(form).encode(), FORM)
        self.read(0)

    def _call(self, method: str, argument: dict[str, Any]) -> Any:
        body = xmlrpc.client.dumps((1, USER, PASSWORD, argument), method).encode()
        answer = self._send("POST", "/xmlrpc.php", body, {"Content-Type": "text/xml"})
        try:
            return xmlrpc.client.loads(answer.decode())[0][0]
        except (xmlrpc.client.Error, ExpatError) as error:
            raise Failure(f"{method} failed: {answer[:500]!r}") from error

    def write(self, number: int) -> None:
        name = f"picture-{number}"
        file = self._call("wp.uploadFile", {"name": f"{name}.png", "type": "image/png", "bits": picture(number)})
        # WordPress answers with the ID 0 if it could not insert the row.
        if not int(file["id"]):
            raise Failure(f"{name} was not added to the media library")
        post = {"post_title": name, "post_status": "publish", "post_content": f'<img src="{file["url"]}">'}
        self._call("wp.newPost", post)

    def read(self, number: int) -> None:
        self._read_page("/", self._title)

    def _rows(self, kind: str, fields: str) -> Iterator[Any]:
        route = f"/?rest_route=/wp/v2/{kind}&_fields={fields}&orderby=id&order=asc&per_page=100"
        offset = 0
        while rows := json.loads(self._send("GET", f"{route}&offset={offset}")):
            yield from rows
            offset += len(rows)

    def verify(self, acknowledged: set[int]) -> None:
        uploaded = set()
        for row in self._rows("media", "source_url,media_details"):
            number = _number_in(row["source_url"])
            self._check_original(urlsplit(row["source_url"]).path, number)
            # An interrupted upload has no details.
            sizes = dict(row["media_details"] or {}).get("sizes", {})
            if "thumbnail" in sizes:
                self._check_thumbnail(urlsplit(sizes["thumbnail"]["source_url"]).path)
                uploaded.add(number)
        _require_all("picture with a thumbnail", acknowledged, uploaded)
        titles = [it["title"]["rendered"] for it in self._rows("posts", "title")]
        posted = {_number_in(it) for it in titles if it.startswith("picture-")}
        _require_all("post", acknowledged, posted)
        if orphans := sorted(posted - uploaded):
            raise Failure(f"these posts show a picture that is not in the media library: {orphans[:20]}")


class Gallery(Stack):
    """A write is a file, a row, a member of a set in Redis, and a job that makes a thumbnail."""

    directory = PROJECTS / "gallery"
    web = "web:8000"
    port = 8081
    # It is in the mounted configuration file.
    _title = "Holiday pictures"

    def prepare(self) -> None:
        self._await_page("/", self._title)

    def write(self, number: int) -> None:
        self._send("POST", f"/pictures/{number}", picture(number), {"Content-Type": "image/png"}, expect=201)

    def read(self, number: int) -> None:
        self._read_page("/", self._title)

    def _listing(self) -> Any:
        return json.loads(self._send("GET", "/pictures"))

    def _has_thumbnails(self, numbers: set[int]) -> bool:
        return numbers <= {number for number, _, thumbnail in self._listing()["rows"] if thumbnail}

    def verify(self, acknowledged: set[int]) -> None:
        listing = self._listing()
        _require_all("row", acknowledged, {number for number, _, _ in listing["rows"]})
        _require_all("entry in Redis", acknowledged, set(listing["numbers_in_redis"]))
        for number, original, _ in listing["rows"]:
            self._check_original(f"/files/{original}", number)
        until("the worker has made every thumbnail", lambda: self._has_thumbnails(acknowledged), interval_s=0.5)
        for _, _, thumbnail in self._listing()["rows"]:
            if thumbnail:
                self._check_thumbnail(f"/files/{thumbnail}")


class Gitea(Stack):
    """A write is an issue with an attachment."""

    directory = PROJECTS / "gitea"
    web = "gitea:3000"
    port = 3000
    _repository = f"/repos/{USER}/album"
    _authorization = "Basic " + base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()

    def _create(self, path: str, body: bytes, content_type: str) -> Any:
        headers = {"Authorization": self._authorization, "Content-Type": content_type}
        return json.loads(self._send("POST", f"/api/v1{path}", body, headers, expect=201))

    def _create_json(self, path: str, **fields: object) -> Any:
        return self._create(path, json.dumps(fields).encode(), "application/json")

    def prepare(self) -> None:
        self._await_page("/user/sign_up", "user_name")
        form = {"user_name": USER, "email": EMAIL, "password": PASSWORD, "retype": PASSWORD}
        self._send("POST", "/user/sign_up", urlencode(form).encode(), FORM, expect=303)
        # With a password, each request would compute a slow hash.
        token = self._create_json(f"/users/{USER}/tokens", name="tests", scopes=["all"])
        self._authorization = f"token {token['sha1']}"
        self._create_json("/user/repos", name="album", auto_init=True, readme="Default")

    def write(self, number: int) -> None:
        issue = self._create_json(f"{self._repository}/issues", title=f"picture-{number}")
        boundary = uuid.uuid4().hex
        disposition = f'Content-Disposition: form-data; name="attachment"; filename="picture-{number}.png"'
        body = f"--{boundary}\r\n{disposition}\r\n\r\n".encode() + picture(number) + f"\r\n--{boundary}--\r\n".encode()
        path = f"{self._repository}/issues/{issue['number']}/assets"
        self._create(path, body, f"multipart/form-data; boundary={boundary}")

    def read(self, number: int) -> None:
        self._read_page(f"/{USER}/album/issues", "album")

    def _issues(self) -> Iterator[Any]:
        page = 1
        while issues := json.loads(self._send("GET", f"/api/v1{self._repository}/issues?limit=50&page={page}")):
            yield from issues
            page += 1

    def verify(self, acknowledged: set[int]) -> None:
        self._read_page(f"/api/v1{self._repository}/raw/README.md", "album")
        attached = set()
        for issue in self._issues():
            number = _number_in(issue["title"])
            for attachment in issue["assets"]:
                self._check_original(f"/attachments/{attachment['uuid']}", number)
                attached.add(number)
        _require_all("issue with an attachment", acknowledged, attached)


STACKS: dict[str, type[Stack]] = {"wordpress": WordPress, "gallery": Gallery, "gitea": Gitea}
