"""A TCP relay that loses answers and cuts connections."""

import socket
import threading
from contextlib import suppress

HOST = "127.0.0.2"


class Relay:
    """Passes connections from a port of HOST to the same port of 127.0.0.1."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.listener = socket.create_server((HOST, port))
        self.clients: set[socket.socket] = set()
        self.muted: set[socket.socket] = set()
        self.lost_bytes = 0
        threading.Thread(target=self.accept, daemon=True).start()

    def mute(self) -> None:
        """From now on, the answers on the open connections are lost."""
        self.lost_bytes = 0
        self.muted = self.clients.copy()

    def cut(self) -> None:
        """Ends the muted connections."""
        for client in self.muted:
            with suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)

    def accept(self) -> None:
        while True:
            client, _ = self.listener.accept()
            threading.Thread(target=self.serve, args=[client], daemon=True).start()

    def serve(self, client: socket.socket) -> None:
        with client, suppress(OSError), socket.create_connection(("127.0.0.1", self.port)) as server:
            self.clients.add(client)
            requests = threading.Thread(target=self.copy, args=[client, server], daemon=True)
            requests.start()
            self.copy(server, client)
            requests.join()
        self.clients.discard(client)

    def copy(self, source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                if target in self.muted:
                    self.lost_bytes += len(data)
                else:
                    target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)
