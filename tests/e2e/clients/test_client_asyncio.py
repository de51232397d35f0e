"""What is particular to the asyncio client: cancellation and the event loop."""

import asyncio
import time
from contextlib import aclosing, closing

import pytest
from client_harness import Cluster, fails
from quorate.aio import Client


def test_cancellation_leaves_nothing_behind(cluster: Cluster) -> None:
    async def main() -> None:
        async with Client(*cluster.urls) as client:
            async with await client.lock("cancelled"), aclosing(client.registry.watch(prefix="cancelled")) as changes:
                await anext(changes)
                for delay in (0, 0.001, 0.01, 0.3):
                    with pytest.raises(asyncio.TimeoutError):
                        await asyncio.wait_for(client.lock("cancelled", ttl=60), delay)
                with pytest.raises(asyncio.TimeoutError):
                    await asyncio.wait_for(anext(changes), 0.05)
            assert await client.holder("cancelled") is None
        await asyncio.sleep(0.1)
        assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(main())


def test_a_cancelled_read_does_not_answer_the_next(cluster: Cluster) -> None:
    async def main() -> None:
        async with Client(*cluster.urls) as client:
            await client.registry.put("wanted", "1")
            for steps in range(30):
                task = asyncio.create_task(client.registry.get("ready"))
                for _ in range(steps):
                    await asyncio.sleep(0)
                task.cancel()
                assert (entry := await client.registry.get("wanted")) and entry.key == b"wanted"

    asyncio.run(main())


def test_a_blocked_event_loop_loses_its_lock(cluster: Cluster) -> None:
    async def main() -> None:
        async with Client(*cluster.urls) as client, await client.lock("blocked", ttl=2) as lock:
            time.sleep(1.8)  # noqa: ASYNC251
            assert not lock.held

    with fails("lost"):
        asyncio.run(main())


def test_a_client_can_move_to_another_event_loop(cluster: Cluster) -> None:
    client = Client(*cluster.urls)
    with closing(asyncio.new_event_loop()) as first:
        assert first.run_until_complete(client.store().add("loops")) == 1

        async def second() -> int:
            async with client:
                return await client.store().add("loops")

        assert asyncio.run(second()) == 2
        first.run_until_complete(asyncio.sleep(0))


def test_a_timeout_neither_ends_a_watch_nor_drops_an_item(cluster: Cluster) -> None:
    async def main() -> None:
        async with Client(*cluster.urls) as client:
            changes = client.registry.watch(prefix="polled")
            await anext(changes)
            for _ in range(2):
                with pytest.raises(asyncio.TimeoutError):
                    await asyncio.wait_for(anext(changes), 0.01)
                revision = await client.registry.put("polled", "1")
                assert (await anext(changes)).revision == revision

    asyncio.run(main())


def test_abandoned_watches_end_quietly(cluster: Cluster, dead_url: str, caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> object:
        async with Client(*cluster.urls) as client, Client(dead_url) as reconnecting:
            watches = [client.store().watch(prefix="abandoned") for _ in range(10)]
            for changes in watches:
                await anext(changes)
            waiting = asyncio.ensure_future(anext(reconnecting.events.subscribe(), None))
            await asyncio.sleep(0.05)
        assert await waiting is None
        return watches

    asyncio.run(main())
    assert [record.message for record in caplog.records if record.name == "asyncio"] == []
