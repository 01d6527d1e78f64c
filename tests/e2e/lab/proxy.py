"""A userspace TCP proxy, like those of Docker, rootless containers and HAProxy.

Usage: proxy.py ADDRESS PORT TO_ADDRESS TO_PORT

The proxy's kernel acknowledges the server's packets even when the node behind it is unreachable.
"""

import asyncio
import sys


async def forward(reader, writer):
    """Copy one direction of a connection, including its end of file."""
    while data := await reader.read(65_536):
        writer.write(data)
        await writer.drain()
    writer.write_eof()


async def serve(address, port, to_address, to_port):
    """Forward all connections, until the process is killed."""

    async def handle_client(client_reader, client_writer):
        server_reader, server_writer = await asyncio.open_connection(to_address, to_port)
        try:
            await asyncio.gather(
                forward(client_reader, server_writer), forward(server_reader, client_writer)
            )
        except OSError:
            pass  # One connection has broken, so abort the other too.
        finally:
            server_writer.transport.abort()
            client_writer.transport.abort()

    server = await asyncio.start_server(handle_client, address, port)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(serve(*sys.argv[1:]))
