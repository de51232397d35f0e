"""Fixtures. `--form` selects the blocking or the asyncio client."""

import asyncio
import os
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from typing import Any, cast

import pytest
import quorate
import quorate.aio
from client_harness import BINARY, Blocking, Cluster, Proxy, eventually


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--form", choices=["blocking", "asyncio"], default="blocking")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    other = "asyncio" if config.getoption("form") == "blocking" else "blocking"
    items[:] = [item for item in items if item.path.name != f"test_client_{other}.py"]


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(BINARY, tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.start()
        # A client without a token finds the owner's there.
        os.environ["QUORATE_DEV_DIR"] = str(cluster.directory)
        cluster.token = cluster.dev("n1", "token", "create", "tests")
        for url in cluster.urls:
            with quorate.Client(url, token=cluster.token) as client:
                eventually(lambda: client.registry.get("ready"))
        yield cluster


@pytest.fixture
def faulty(cluster: Cluster) -> Iterator[Cluster]:
    """The cluster, which is repaired after the test."""
    yield cluster
    cluster.dev("heal")
    cluster.wait_until_ready()


@pytest.fixture(scope="session")
def loop() -> Iterator[asyncio.AbstractEventLoop]:
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    yield loop
    asyncio.run_coroutine_threadsafe(loop.shutdown_asyncgens(), loop).result()
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


@pytest.fixture
def connect(
    request: pytest.FixtureRequest, cluster: Cluster, loop: asyncio.AbstractEventLoop
) -> Iterator[Callable[..., quorate.Client]]:
    """Creates clients, by default of all nodes, and closes them after the test."""
    with ExitStack() as stack:

        def create(*urls: str, **options: Any) -> quorate.Client:
            urls, options = urls or tuple(cluster.urls), {"token": cluster.token, **options}
            if request.config.getoption("form") == "blocking":
                return stack.enter_context(quorate.Client(*urls, **options))
            return stack.enter_context(cast(quorate.Client, Blocking(quorate.aio.Client(*urls, **options), loop)))

        yield create


@pytest.fixture
def client(connect: Callable[..., quorate.Client]) -> quorate.Client:
    return connect()


@pytest.fixture
def proxy(cluster: Cluster) -> Iterator[Proxy]:
    """A proxy in front of the first node."""
    with closing(Proxy(cluster.urls[0])) as proxy:
        yield proxy


@pytest.fixture
def tls_proxy(cluster: Cluster) -> Iterator[Proxy]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(os.environ["TEST_CERTIFICATE"], os.environ["TEST_KEY"])
    with closing(Proxy(cluster.urls[0], context)) as proxy:
        yield proxy


@pytest.fixture
def dead_url() -> Iterator[str]:
    """A URL that refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{reserved.getsockname()[1]}"
