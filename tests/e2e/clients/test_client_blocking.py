"""What is particular to the blocking client: processes, threads and the standalone `Store`."""

import asyncio
import copy
import os
import pickle
import subprocess
import sys

import pytest
import quorate
from client_harness import Cluster, Proxy, eventually, fails
from quorate_harness import ROOT, TIMEOUT_S


def run_program(source: str, **environment: str) -> str:
    """Runs a program that can import only the standard library and the client."""
    command = [sys.executable, "-S", "-c", f"import os, sys, time, quorate\n{source}"]
    done = subprocess.run(
        command, env=os.environ | environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def test_the_standalone_store(faulty: Cluster) -> None:
    source = (ROOT / "runtime-tokio/clients/python/test_quorate.py").read_text()
    # Its last check of `owner` expects a mesh without a cluster.
    source = source.replace("error.status == 409", "error.status == 404")
    command = [sys.executable, "-S", "-c", source, *faulty.urls[:2]]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as program:
        try:
            assert program.stdout and program.stdout.readline() == "watching\n"
            survivor = quorate.Store(faulty.urls[1])
            eventually(lambda: survivor.get("a/new"))
            faulty.dev("kill", "n1")
            survivor.delete("a/new")
            assert program.communicate(timeout=TIMEOUT_S)[0] == "done\n"
        finally:
            program.kill()


def test_module_settings_apply(proxy: Proxy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(quorate, "TIMEOUT_S", 0.2)
    proxy.is_silent = True
    with fails("unreachable", match="timed out"):
        quorate.Store(proxy.url).get("a")


def test_stores_and_errors_can_be_sent_to_other_processes(cluster: Cluster) -> None:
    store = quorate.Store(*cluster.urls)
    store.put("pickled", bytearray(b"1"))  # type: ignore[arg-type]
    assert pickle.loads(pickle.dumps(store)).get("pickled") == copy.deepcopy(store).get("pickled") != None
    with pytest.raises(quorate.QuorateError) as caught:
        store.put("pickled", "2", new=True)
    received = pickle.loads(pickle.dumps(caught.value))
    assert (received.code, received.status, str(received)) == ("stale", 412, str(caught.value))


def test_a_child_process_shares_neither_connections_nor_locks(cluster: Cluster) -> None:
    source = """
import warnings
warnings.simplefilter("ignore", DeprecationWarning)
with quorate.Client() as client, client.lock("forked") as lock:
    child = os.fork()
    for n in range(20):
        client.registry.put(f"forked/{child}", str(n))
        assert client.registry.get(f"forked/{child}").value == b"%d" % n
    assert lock.held == bool(child)
    if not child:
        sys.exit()
    print(os.waitpid(child, 0)[1], client.holder("forked").token == lock.token)
"""
    assert run_program(source, QUORATE_URL=cluster.urls[0], QUORATE_ACCESS_TOKEN=cluster.token) == "0 True\n"


def test_a_program_can_exit_without_closing(cluster: Cluster, dead_url: str) -> None:
    source = """
client = quorate.Client()
lock, changes = client.lock("abandoned"), client.store().watch(prefix="abandoned")
print(next(changes).event)
"""
    assert run_program(source, QUORATE_URL=cluster.urls[0], http_proxy=dead_url) == "live\n"


def test_a_watch_outlives_an_event_loop(cluster: Cluster) -> None:
    store = quorate.Store(*cluster.urls)
    changes = store.watch(prefix="notebook")

    async def first() -> str:
        return next(changes).event

    assert asyncio.run(first()) == "live"
    store.put("notebook", "1")
    assert next(changes).event == "changed"
