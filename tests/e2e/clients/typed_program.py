"""Checked by mypy against the installed wheel. An ignore comment fails the check unless its line is an error."""

from typing import assert_type

import quorate
import quorate.aio


def blocking(client: quorate.Client) -> None:
    with client.lock("job", ttl=5) as lock:
        assert_type(lock, quorate.Lock)
        assert_type(client.registry.put("a", b"1", fence=lock), int)
    assert_type(next(client.store().watch(prefix="a")), quorate.Change)
    assert_type(client.registry.get("a"), quorate.Entry | None)
    client.registry.put("a", 1)  # type: ignore[arg-type]
    client.lock("job", timeout=1)  # type: ignore[call-arg]


async def with_asyncio(client: quorate.aio.Client) -> None:
    async with await client.campaign("scheduler", "ada") as lock:
        assert_type(await client.registry.delete("a", fence=lock), bool)
    assert_type(await anext(client.events.subscribe("a.*")), quorate.Event)
    await client.registry.get("a", read="stale")  # type: ignore[arg-type]
