"""An application that publishes an event for each call, within the caller's trace."""

import http.client
import os
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        node = self.rfile.read(int(self.headers["Content-Length"])).decode()
        connection = http.client.HTTPConnection(node)
        token = Path(os.environ["QUORATE_DATA"], "owner.token").read_text().strip()
        headers = {"Authorization": f"Bearer {token}", "traceparent": self.headers["traceparent"]}
        connection.request("POST", "/v1/events/sold", "confidential", headers)
        self.send_response(connection.getresponse().status)
        self.end_headers()
        self.wfile.write(self.headers["tracestate"].encode())


HTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
