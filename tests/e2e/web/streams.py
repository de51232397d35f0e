"""Programs for the tests of the ingress: streams.py grpc|websocket PORT, or streams.py cancel ADDRESS HOST."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path


def serve_grpc(port: int) -> None:
    """Health checks have a plain call and a stream of answers, and reflection streams in both directions."""
    from grpc import server as new_server  # type: ignore
    from grpc_health.v1 import health, health_pb2_grpc  # type: ignore
    from grpc_reflection.v1alpha import reflection  # type: ignore

    server = new_server(ThreadPoolExecutor(32))
    health_pb2_grpc.add_HealthServicer_to_server(health.HealthServicer(), server)
    reflection.enable_server_reflection([health.SERVICE_NAME, reflection.SERVICE_NAME], server)
    server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    server.wait_for_termination()


def cancel_calls(address: str, host: str) -> None:
    """Cancels many calls at once. A stream on the same connection must stay open."""
    # mypy takes the benchmarks' folder of that name for the package.
    from grpc import insecure_channel  # type: ignore[attr-defined]

    channel = insecure_channel(address, [("grpc.default_authority", host)])
    stream = channel.unary_stream("/grpc.health.v1.Health/Watch")(b"")
    next(stream)
    check = channel.unary_unary("/grpc.health.v1.Health/Check")
    for _ in range(5):
        for call in [check.future(b"") for _ in range(100)]:
            call.cancel()
        check(b"")
    assert stream.is_active(), stream.details()


def serve_websocket(port: int) -> None:
    """Names its version and node, and then sends large messages, so that a stop comes in the middle of one."""
    from websockets.sync.server import ServerConnection, serve  # type: ignore

    def talk(client: ServerConnection) -> None:
        client.send(f"{Path('version').read_text()} {os.environ['QUORATE_NODE']}")
        for _ in client:
            client.send(bytes(1 << 20))

    with serve(talk, "127.0.0.1", port, compression=None) as server:
        server.serve_forever()


if sys.argv[1] == "cancel":
    cancel_calls(*sys.argv[2:])
else:
    {"grpc": serve_grpc, "websocket": serve_websocket}[sys.argv[1]](int(sys.argv[2]))
