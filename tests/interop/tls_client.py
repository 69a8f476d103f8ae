"""TLS for the synchronous client of `websockets`."""

import ssl


def sync_client_context(cafile):
    """Returns a context that trusts `cafile` and uses TLS 1.2.

    The client reads in one thread while it writes in another, which OpenSSL does not support. In TLS 1.3, session tickets arrive
    just as it writes its request, and about one connection in a thousand hangs or fails, with any server.
    """
    context = ssl.create_default_context(cafile=cafile)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    return context
