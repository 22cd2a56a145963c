"""Servers for webhooks."""

import contextlib
import ssl

from aiohttp import web


@contextlib.asynccontextmanager
async def server(answer, certificate=None, key=None):
    """A web server for webhooks, with TLS if it has a certificate; yields its address."""
    tls = None
    if certificate is not None:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(certificate, key)
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", answer)
    runner = web.AppRunner(app, shutdown_timeout=0)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0, ssl_context=tls)
    await site.start()
    port = runner.addresses[0][1]
    try:
        yield f"{site.name.partition(':')[0]}://127.0.0.1:{port}/gas"
    finally:
        await runner.cleanup()
