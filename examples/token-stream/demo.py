"""Runs the application with a temporary wrs, its page, and a route that crashes wrs. None of this is for production."""

import contextlib
import os
import pathlib
import signal
import sys
import threading

import uvicorn
from app import create_app
from fastapi.staticfiles import StaticFiles
from wrs_client.testing import Server, ServerError

HERE = pathlib.Path(__file__).resolve().parent
PORT = int(os.environ.get("STREAM_PORT", "8000"))


def main() -> None:
    with Server(config=HERE / "wrs.toml") as server:
        app, restarting = create_app(server.url, server.api_token, server.jwt_secret), threading.Lock()

        @app.post("/crash")
        def crash() -> None:
            with restarting:
                server.restart(downtime=1)

        # An application would bundle the npm package.
        app.mount("/wrs-client", StaticFiles(directory=HERE / "../../clients/js"))
        app.mount("/", StaticFiles(directory=HERE, html=True))
        print(f"Open http://127.0.0.1:{PORT}/ and ask something. Press Ctrl-C to stop.", flush=True)
        uvicorn.run(app, port=PORT, log_level="warning")


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with contextlib.suppress(KeyboardInterrupt):
            main()
    except ServerError as error:
        sys.exit(f"The example cannot run: {error}")
