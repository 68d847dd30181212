"""A small shop: shop.py PORT COLLECTOR REDIS_PORT. It posts each click to the job, and reads proposals with Redis's GET."""

import json
import socket
import sys
import urllib.parse
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from shoppers import DEPARTMENTS, request


def proposals(customer: str) -> bytes:
    key = f"for:{customer}".encode()
    with socket.create_connection(("127.0.0.1", int(sys.argv[3]))) as redis, redis.makefile("rb") as replies:
        redis.sendall(b"*2\r\n$3\r\nGET\r\n$%d\r\n%s\r\n" % (len(key), key))
        length = int(replies.readline()[1:])
        return replies.read(length) if length >= 0 else b'{"items": []}'


class Shop(BaseHTTPRequestHandler):
    def reply(self, body: bytes, kind: str = "application/json") -> None:
        self.send_response(200)
        self.send_header("Content-Type", kind)
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self) -> None:
        match urllib.parse.urlsplit(self.path).path.split("/")[1:]:
            case [""]:
                self.reply(Path(__file__).with_name("shop.html").read_bytes(), "text/html; charset=utf-8")
            case ["items"]:
                self.reply(json.dumps(DEPARTMENTS).encode())
            case ["proposals", customer]:
                self.reply(proposals(urllib.parse.unquote(customer)))
            case _:
                self.send_error(404)

    def do_POST(self) -> None:
        self.reply(request(f"http://{sys.argv[2]}/", self.rfile.read(min(int(self.headers["Content-Length"]), 1 << 20))))


ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Shop).serve_forever()
