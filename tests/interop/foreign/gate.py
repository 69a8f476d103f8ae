"""A proxy that either forwards connections to wrs, or responds by itself."""

import contextlib
import http.client
import socket
import threading


class Gate:
    def __init__(self, stack: contextlib.ExitStack, target_port: int, response: bytes) -> None:
        self.refused: list[str] = []
        """The first line of each request that got `response`."""
        self.forwarded = b""
        self._target_port = target_port
        self._response = response
        self._is_forwarding = True
        self._ends: list[socket.socket] = []
        self._lock = threading.Lock()
        self._listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        stack.callback(self._listener.shutdown, socket.SHUT_RDWR)
        stack.callback(self.start_outage)
        threading.Thread(target=self._accept, daemon=True).start()

    def start_outage(self) -> None:
        """Also ends the open connections."""
        with self._lock:
            self._is_forwarding = False
            for end in self._ends:
                with contextlib.suppress(OSError):
                    end.shutdown(socket.SHUT_RDWR)

    def end_outage(self) -> None:
        self._is_forwarding = True

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=[self._listener.accept()[0]], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with client, contextlib.suppress(OSError):
            with self._lock:
                server = socket.create_connection(("127.0.0.1", self._target_port)) if self._is_forwarding else None
                self._ends += [client, server] if server else []
            if not server:
                return self._refuse(client)
            with server:
                responses = threading.Thread(target=self._carry, args=[server, client], daemon=True)
                responses.start()
                self._carry(client, server)
                responses.join()

    def _refuse(self, client: socket.socket) -> None:
        with client.makefile("rb") as request:
            line = request.readline().decode()
            request.read(int(http.client.parse_headers(request).get("Content-Length", 0)))
        self.refused.append(line)
        client.sendall(self._response)

    def _carry(self, source: socket.socket, destination: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                with self._lock:
                    self.forwarded += data
                destination.sendall(data)
        with contextlib.suppress(OSError):
            destination.shutdown(socket.SHUT_RDWR)
