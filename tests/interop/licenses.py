"""The licence notices that every package with the server must have."""

from pathlib import Path

# One notice of each kind, with the file that has it.
NOTICES = [
    ("LICENSE-MIT", "The wrs authors"),
    ("LICENSE-APACHE", "Apache License"),
    ("third-party/crates.txt", "Tokio Contributors"),
    # C libraries inside crates: mimalloc and AWS-LC.
    ("third-party/crates.txt", "Daan Leijen"),
    ("third-party/crates.txt", "The OpenSSL Project"),
    # A crate for Windows only, and one without a licence file.
    ("third-party/crates.txt", "schannel: LICENSE"),
    ("third-party/crates.txt", "async-nats: "),
    ("third-party/rust.txt", "The Rust Project Developers"),
    ("third-party/swagger-ui.txt", "SmartBear Software"),
    # React and highlight.js, inside Swagger UI.
    ("third-party/swagger-ui.txt", "Facebook, Inc."),
    ("third-party/swagger-ui.txt", "Ivan Sagalaev"),
    ("third-party/glibc.txt", "GNU LESSER GENERAL PUBLIC LICENSE"),
]


def assert_has_licenses(folder: Path) -> None:
    assert [(file, text) for file, text in NOTICES if text not in (folder / file).read_text()] == []
