"""A Django site in one file, with production settings. Run as a script, it is `manage.py`."""

# Django is installed only in the site's own virtual environment.
# mypy: disable-error-code="import-not-found"

import json
import os
import sys
import time
from pathlib import Path

from django.conf import settings
from django.core.management import execute_from_command_line
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpRequest, HttpResponse
from django.urls import path

VERSION = json.loads(Path("version.json").read_text())
DATABASE = os.environ.get("DATABASE")


def front_page(_: HttpRequest) -> HttpResponse:
    if VERSION["fault"] == "answers-500":
        raise RuntimeError("this version cannot render a page")
    if DATABASE:
        with connection.cursor() as cursor:
            cursor.execute(f"SELECT {VERSION['column']} FROM note LIMIT 1")
    return HttpResponse(f"version {VERSION['number']}")


def notes(request: HttpRequest) -> HttpResponse:
    if not DATABASE:
        return front_page(request)
    with connection.cursor() as cursor:
        if request.method == "POST":
            cursor.execute("INSERT INTO note (text) VALUES (%s)", [request.body.decode()])
            return front_page(request)
        cursor.execute("SELECT text FROM note")
        return HttpResponse("\n".join(text for (text,) in cursor.fetchall()))


urlpatterns = [path("", front_page), path("notes", notes)]

# As a script, this file is imported a second time, as the installed application.
if not settings.configured:
    sqlite = {"ENGINE": "django.db.backends.sqlite3", "NAME": DATABASE or ":memory:"}
    settings.configure(
        ALLOWED_HOSTS=["shop.test"],
        DATABASES={"default": sqlite | {"OPTIONS": {"init_command": "PRAGMA journal_mode=WAL", "timeout": 20}}},
        INSTALLED_APPS=["django_shop"],
        MIDDLEWARE=["django.middleware.security.SecurityMiddleware", "django.middleware.common.CommonMiddleware"],
        MIGRATION_MODULES={"django_shop": "migrations"},
        ROOT_URLCONF="django_shop",
        SECRET_KEY="only for tests",
        SECURE_PROXY_SSL_HEADER=("HTTP_X_FORWARDED_PROTO", "https"),
        SECURE_SSL_REDIRECT=True,
        TIME_ZONE=None,
        USE_TZ=False,
    )
    if __name__ == "__main__":
        execute_from_command_line()
    elif VERSION["fault"] == "exits":
        sys.exit("this version cannot start")
    elif VERSION["fault"] == "hangs":
        time.sleep(3600)
    else:
        application = get_wsgi_application()
