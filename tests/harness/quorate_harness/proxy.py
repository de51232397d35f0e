"""Network latency on loopback, without root or netem."""

import asyncio
import selectors
import threading
import time
from contextlib import closing, suppress
from functools import partial

from .ports import free_port


class Proxy:
    """Forwards loopback connections, and delays their bytes."""

    def __init__(self) -> None:
        self.one_way_s = 0.0
        self.forwarded_bytes = 0
        # epoll would round each delay up to a whole millisecond.
        self.loop = asyncio.SelectorEventLoop(selectors.SelectSelector())
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def forward(self, target: int, host: str = "127.0.0.1") -> int:
        """Returns a port that leads to the port `target` of `host`."""
        port = free_port()
        server = asyncio.start_server(partial(self._accept, (host, target)), "127.0.0.1", port)
        asyncio.run_coroutine_threadsafe(server, self.loop).result()
        return port

    async def _accept(
        self, target: tuple[str, int], reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        with closing(writer), suppress(OSError):
            far_reader, far_writer = await asyncio.open_connection(*target)
            await asyncio.gather(self._pipe(reader, far_writer), self._pipe(far_reader, writer))

    async def _pipe(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        queue: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

        async def receive() -> None:
            with suppress(OSError):
                while data := await reader.read(1 << 16):
                    queue.put_nowait((time.monotonic() + self.one_way_s, data))
            queue.put_nowait((0, b""))

        receiver = asyncio.create_task(receive())
        with closing(writer):
            while (item := await queue.get())[1]:
                await asyncio.sleep(item[0] - time.monotonic())
                if not writer.is_closing():
                    writer.write(item[1])
                    self.forwarded_bytes += len(item[1])
        await receiver
