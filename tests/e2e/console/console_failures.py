"""For each kind of failure, `status`, `doctor` and the console name the same cause in the same words, and clear it."""

import json
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager

from console_site import Console, Site
from console_views import Inspector, agrees_with_status
from quorate_harness import until

# Each one causes a failure, yields a part of its expected cause, and then removes the failure.
Failure = Callable[[Site], AbstractContextManager[str]]


@contextmanager
def application(site: Site, definition: str, cause: str) -> Iterator[str]:
    site.apply("broken", definition)
    yield cause
    site.ada.run("app", "remove", "broken")


@contextmanager
def a_killed_node(site: Site) -> Iterator[str]:
    site.nodes["cai"].kill()
    yield "2 of 3 voters are reachable"
    site.nodes["cai"].start()


@contextmanager
def a_frozen_node(site: Site) -> Iterator[str]:
    site.nodes["cai"].process.send_signal(signal.SIGSTOP)
    yield "2 of 3 voters are reachable"
    site.nodes["cai"].process.send_signal(signal.SIGCONT)


@contextmanager
def a_lost_quorum(site: Site) -> Iterator[str]:
    others = [site.nodes["ben"], site.nodes["cai"]]
    for node in others:
        node.kill()
    yield "there is no quorum"
    for node in others:
        node.start()


@contextmanager
def a_full_registry(site: Site) -> Iterator[str]:
    site.ada.run("reg", "limits", "--quota", "1MiB")
    for number in range(20):
        site.ada.attempt("reg", "put", f"filler/{number}", "-", input=bytes(100_000))
    yield "refuses writes"
    site.ada.run("reg", "delete-range", "filler/")
    site.ada.run("reg", "limits", "--quota", "4GiB")


@contextmanager
def a_deleted_key_file(site: Site) -> Iterator[str]:
    key = site.ada.data / "identity.key"
    copy = shutil.copy2(key, site.home)
    key.unlink()
    yield "identity.key"
    shutil.copy2(copy, key)


def a_crashing_program(site: Site) -> AbstractContextManager[str]:
    return application(site, 'run = ["false"]', "exited with code 1")


def a_missing_program(site: Site) -> AbstractContextManager[str]:
    return application(site, 'run = ["no-such-program"]', "no-such-program")


def a_missing_label(site: Site) -> AbstractContextManager[str]:
    return application(site, 'run = ["sleep", "1000000"]\nplace.need = ["gpu"]', "gpu")


def a_failing_health_check(site: Site) -> AbstractContextManager[str]:
    return application(site, 'run = ["sleep", "1000000"]\nhealth.disk = { run = ["false"], every = "1s" }', "`disk`")


def a_missing_dependency(site: Site) -> AbstractContextManager[str]:
    return application(site, 'run = ["sleep", "1000000"]\nafter = ["absent"]', "absent")


FAILURES: list[Failure] = [
    a_killed_node,
    a_frozen_node,
    a_lost_quorum,
    a_full_registry,
    a_deleted_key_file,
    a_crashing_program,
    a_missing_program,
    a_missing_label,
    a_failing_health_check,
    a_missing_dependency,
]


def seconds_until_named(site: Site, console: Console, cause: str) -> list[float]:
    """Returns when `status`, `doctor` and the console first had the cause, and checks that they use the same words."""
    started = time.monotonic()

    def of_status() -> list[str]:
        return [it["finding"] for it in site.ada.json("status")["health"]["problems"]]

    def of_doctor() -> list[str]:
        checks = map(json.loads, site.ada.attempt("--json", "doctor").stdout.splitlines())
        return [it["finding"] for it in checks if "finding" in it and (it.get("warning") or not it["ok"])]

    def of_console() -> list[str]:
        return console.main.locator(".checks li > span").all_inner_texts()

    seconds: dict[Callable[[], list[str]], float] = {}

    def agree() -> bool:
        named = []
        for source in (of_console, of_status, of_doctor):
            findings = [it.replace("`", "") for it in source()]
            named.append([it for it in findings if cause.replace("`", "") in it])
            if named[-1]:
                seconds.setdefault(source, time.monotonic() - started)
        return bool(named[0]) and named[0] == named[1] == named[2]

    until(f"all three name `{cause}`", agree, interval_s=0.1)
    return [seconds[source] for source in (of_status, of_doctor, of_console)]


def failures(site: Site, console: Console, _: Inspector) -> None:
    for failure in FAILURES:
        agrees_with_status(site, console, "healthy")
        with failure(site) as cause:
            times = ", ".join(f"{it:.1f}" for it in seconds_until_named(site, console, cause))
        print(f"   {failure.__name__}: status, doctor and the console after {times} s", flush=True)
    agrees_with_status(site, console, "healthy")
