"""A picture gallery. Run as a script, it migrates the database or makes thumbnails.

Like most applications, it calls no fsync for its files.
"""

# The libraries are installed only in the image.
# mypy: disable-error-code="import-not-found,import-untyped,untyped-decorator"

import os
import sys
import tomllib
import uuid
from contextlib import closing
from html import escape
from pathlib import Path
from typing import Any

import psycopg2
from flask import Flask, request, send_from_directory
from PIL import Image
from redis import Redis
from rq import Queue, SimpleWorker

UPLOADS = Path("/uploads")
SETTINGS = tomllib.loads(Path("/etc/gallery.toml").read_text())
SCHEMA = """CREATE TABLE IF NOT EXISTS picture (
    id serial PRIMARY KEY, number integer NOT NULL, original text NOT NULL, thumbnail text
)"""

app = Flask(__name__)
redis = Redis("redis")
queue = Queue(connection=redis)


def query(statement: str, *parameters: object) -> list[Any]:
    connection = psycopg2.connect(
        host="db",
        dbname=os.environ["POSTGRES_DB"],
        user=os.environ["POSTGRES_USER"],
        password=os.environ["POSTGRES_PASSWORD"],
    )
    with closing(connection), connection, connection.cursor() as cursor:
        cursor.execute(statement, parameters)
        return list(cursor) if cursor.description else []


@app.get("/health")
def health() -> str:
    return "ok"


@app.get("/")
def front_page() -> str:
    rows = query("SELECT thumbnail FROM picture WHERE thumbnail IS NOT NULL ORDER BY id DESC LIMIT 20")
    return f"<h1>{escape(SETTINGS['title'])}</h1>" + "".join(f'<img src="/files/{name}">' for (name,) in rows)


@app.post("/pictures/<int:number>")
def upload(number: int) -> tuple[str, int]:
    name = f"{uuid.uuid4()}.png"
    (UPLOADS / name).write_bytes(request.get_data())
    query("INSERT INTO picture (number, original) VALUES (%s, %s)", number, name)
    redis.sadd("numbers", number)
    queue.enqueue("gallery_app.make_thumbnail", name)
    return name, 201


@app.get("/pictures")
def pictures() -> dict[str, object]:
    return {
        "rows": query("SELECT number, original, thumbnail FROM picture ORDER BY id"),
        "numbers_in_redis": [int(it) for it in redis.smembers("numbers")],
    }


@app.get("/files/<name>")
def download(name: str) -> Any:
    return send_from_directory(UPLOADS, name)


def make_thumbnail(original: str) -> None:
    # A repeated job must not truncate a file to which the row already refers.
    name = f"{uuid.uuid4()}.thumbnail.png"
    with Image.open(UPLOADS / original) as picture:
        picture.thumbnail((SETTINGS["thumbnail_size"],) * 2)
        picture.save(UPLOADS / name)
    query("UPDATE picture SET thumbnail = %s WHERE original = %s", name, original)


def work() -> None:
    # RQ does not repeat a job whose worker was killed.
    for (name,) in query("SELECT original FROM picture WHERE thumbnail IS NULL"):
        queue.enqueue("gallery_app.make_thumbnail", name)
    SimpleWorker([queue], connection=redis).work()


def migrate() -> None:
    query(SCHEMA)


if __name__ == "__main__":
    {"migrate": migrate, "work": work}[sys.argv[1]]()
