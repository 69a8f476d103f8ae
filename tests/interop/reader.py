"""Follows guides as a reader does: in one directory, with one server and its data, and through all code blocks in their order.

Only the ports are replaced, and the commands that install packages are left out. tests/browser/reader.mjs is the same for JavaScript.
"""

import contextlib
import pathlib
import re
import signal
from collections.abc import Callable, Iterator
from typing import Any

import requests
from processes import PATIENCE, ROOT, Process, eventually, reserve_port
from test_docs import examples

# A block that is a file starts with a comment such as `# main.py` or `# Add to main.py`.
FILE = re.compile(r"(?:#|//|<!--) (Add to )?([\w/.]+\.\w+)(?: -->)?\n")
INSTALLATION = re.compile(r"^(pip install|python3 -m venv) .*\n", re.MULTILINE)
BLOCK = re.compile(r"^```(\w+)\n(.*?)^```", re.MULTILINE | re.DOTALL)


def code_blocks(page: str) -> list[str]:
    """Leaves out pictures and output. A `page` such as `examples/backend` stands for that directory's README."""
    file = f"{page}/README.md" if page.startswith("examples/") else f"docs/{page}.md"
    return [code for language, code in BLOCK.findall((ROOT / file).read_text()) if language != "text"]


class Guide:
    """The steps of a page that remain to be done. Files are saved on the way to the next step that a test asks for."""

    def __init__(self, reader: Reader, page: str) -> None:
        self._reader, self._page = reader, page
        self._steps = filter(None, (reader.local(INSTALLATION.sub("", code)) for code in code_blocks(page)))

    def _advance(self) -> str | None:
        for code in self._steps:
            if not (header := FILE.match(code)):
                return code
            path = self._reader.folder / header[2]
            path.parent.mkdir(parents=True, exist_ok=True)
            with path.open("a" if header[1] else "w") as file:
                file.write(code)
        return None

    def next(self, text: str) -> str:
        """Returns the next block that is not a file, which must contain the text."""
        code = self._advance()
        assert code and text in code, f"the next step of {self._page} does not contain {text!r}:\n{code}"
        return code

    def finish(self) -> None:
        code = self._advance()
        assert code is None, f"no test runs this step of {self._page}:\n{code}"


class Reader:
    """Has followed the quick start, whose first message leaves a channel in the data directory."""

    def __init__(self, stack: contextlib.ExitStack, binary: str, folder: pathlib.Path) -> None:
        self.stack, self.folder = stack, folder
        self.port, self.backend_port = int(reserve_port(stack)), int(reserve_port(stack))
        self.url = f"http://127.0.0.1:{self.port}"
        (folder / "wrs").symlink_to(pathlib.Path(binary).resolve())
        self.start_wrs(*examples("quickstart.md", "sh", "Start the server"))
        self.token = (folder / "secrets/api-token").read_text().strip()
        assert "the message was sent" in self.run(self.local(*examples("quickstart.md", "sh", "Send a message as a user")))

    @contextlib.contextmanager
    def follow(self, page: str) -> Iterator[Guide]:
        """Fails if the caller leaves out a block of the page. test_guides.py requires such a call for every guide."""
        guide = Guide(self, page)
        yield guide
        guide.finish()
        if any("segment(" in code for code in code_blocks(page)):
            assert "\nescapes = true" in f"\n{(self.folder / 'wrs.toml').read_text()}", f"{page} uses segment(), so it must allow escapes"

    def local(self, code: str) -> str:
        return re.sub(r"\b(8080|8000)\b", lambda found: str(self.port if found[0] == "8080" else self.backend_port), code)

    def terminal(self, commands: str) -> Process:
        """Has the variables that earlier commands have exported."""
        script = f'cd "{self.folder}"; touch exported; source exported; PATH=$PWD:$PATH\n{commands}'
        return Process(self.stack, ["bash", "--norc", "-ec", script], {"WRS_API_PORT": str(self.port), "WRS_NODE_PORT": "0"})

    def output(self, process: Process) -> str:
        """Waits until a program has succeeded."""
        assert process.process.wait(PATIENCE) == 0, process.lines
        process.reader.join()
        return "".join(process.lines).strip()

    def run(self, commands: str) -> str:
        return self.output(self.terminal(f"{commands}\nexport -p >exported"))

    def start_wrs(self, commands: str | None = None) -> None:
        """The last of the commands starts the server in the background. Without them, the server starts as it did before."""
        if commands:
            preparation, _, self._start_command = commands.removesuffix(" &\n").rpartition("\n")
            self.run(preparation)
        self.server = self.terminal(f"exec {self._start_command}")
        eventually(lambda: self.server.process.poll() is not None or self.call("GET", self.port, "/readyz"), lambda: self.server.lines)
        assert self.server.process.poll() is None, self.server.lines

    def stop_wrs(self) -> None:
        self.server.stop(signal.SIGTERM)
        self.output(self.server)

    def configure(self, change: Callable[[str], str]) -> None:
        """Edits wrs.toml, and restarts wrs with the data that it has."""
        path = self.folder / "wrs.toml"
        path.write_text(change(path.read_text()))
        self.stop_wrs()
        self.start_wrs()

    def add_to_configuration(self, tables: str) -> None:
        self.configure(lambda text: f"{text}\n{tables}")

    def call(self, method: str, port: int, path: str, **options: Any) -> requests.Response | None:
        """Returns nothing if the port is closed."""
        with contextlib.suppress(requests.ConnectionError):
            return requests.request(method, f"http://127.0.0.1:{port}{path}", timeout=PATIENCE, **options)
        return None

    def api(self, method: str, path: str, **options: Any) -> Any:
        """Sends the API token, and returns the `data` of the response."""
        response = requests.request(method, self.url + path, headers={"Authorization": f"Bearer {self.token}"}, timeout=PATIENCE, **options)
        assert response.ok, response.text
        return response.json().get("data")
