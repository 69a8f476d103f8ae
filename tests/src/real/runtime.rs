//! Selects the server that a test runs on: its binary, which is built on demand, and its number of shards.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// A server binary of this project.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// `wrs`.
    Smol,
    /// `wrs-glommio`.
    Glommio,
    /// A released version of `wrs` for upgrade tests, built by `scripts/build-released`.
    Released,
    /// The example host on smol. It has one shard and no cluster port.
    SmolExample,
    /// The example host on glommio, with the same limits.
    GlommioExample,
}

/// A server binary and its number of shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Runtime {
    /// The binary to run.
    pub kind: Kind,
    /// `WRS_SHARDS`.
    pub shards: u16,
}

impl Kind {
    const fn package(self) -> &'static str {
        match self {
            Kind::Smol | Kind::Released => "wrs",
            Kind::Glommio => "wrs-glommio",
            Kind::SmolExample => "smol_host",
            Kind::GlommioExample => "glommio_host",
        }
    }

    pub(super) const fn is_example(self) -> bool {
        matches!(self, Kind::SmolExample | Kind::GlommioExample)
    }

    /// The environment variable that overrides the path of the binary.
    pub(super) const fn variable(self) -> &'static str {
        match self {
            Kind::Smol => "WRS_BIN_SMOL",
            Kind::Glommio => "WRS_BIN_GLOMMIO",
            Kind::Released => "WRS_BIN_RELEASED",
            Kind::SmolExample => "WRS_BIN_SMOL_EXAMPLE",
            Kind::GlommioExample => "WRS_BIN_GLOMMIO_EXAMPLE",
        }
    }

    /// The path of the binary. Unless the environment specifies one, it is built from the workspace on first use.
    pub fn binary(self) -> &'static Path {
        static SMOL: OnceLock<PathBuf> = OnceLock::new();
        static GLOMMIO: OnceLock<PathBuf> = OnceLock::new();
        static RELEASED: OnceLock<PathBuf> = OnceLock::new();
        static SMOL_EXAMPLE: OnceLock<PathBuf> = OnceLock::new();
        static GLOMMIO_EXAMPLE: OnceLock<PathBuf> = OnceLock::new();
        let place = match self {
            Kind::Smol => &SMOL,
            Kind::Glommio => &GLOMMIO,
            Kind::Released => &RELEASED,
            Kind::SmolExample => &SMOL_EXAMPLE,
            Kind::GlommioExample => &GLOMMIO_EXAMPLE,
        };
        place.get_or_init(|| match std::env::var_os(self.variable()) {
            Some(path) => path.into(),
            None => {
                assert!(self != Kind::Released, "set {} to the output of scripts/build-released", self.variable());
                self.build()
            }
        })
    }

    /// Builds the binary with the same target directory and profile as this test.
    fn build(self) -> PathBuf {
        let test = std::env::current_exe().unwrap();
        // A test is in PROFILE/build/PACKAGE/HASH/out.
        let profile = test.ancestors().nth(5).unwrap();
        let program = profile.join(if self.is_example() { "examples" } else { "" }).join(self.package());
        // nextest runs each test in its own process. A stamp file lets later tests of the same run skip the build.
        let stamp = std::env::var("NEXTEST_RUN_ID").ok().map(|run| profile.join(format!(".{}-{run}", self.package())));
        if stamp.as_ref().is_some_and(|stamp| stamp.exists()) {
            return program;
        }
        let mut cargo = Command::new(std::env::var("CARGO").unwrap_or("cargo".to_owned()));
        cargo.current_dir(env!("CARGO_MANIFEST_DIR"));
        // Cargo's variables describe the test package. If the build inherited them, it would rerun build scripts.
        for (name, _) in std::env::vars_os() {
            let name_text = name.to_string_lossy();
            let of_package = ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_CRATE_", "CARGO_BIN_", "CARGO_PRIMARY_"];
            if of_package.iter().any(|prefix| name_text.starts_with(prefix)) {
                cargo.env_remove(name);
            }
        }
        // `--workspace --examples` selects the same dependency features as `cargo test --workspace`, which has then built the
        // server already. `--package` would compile it and some of its dependencies a second time.
        cargo.args(["build", "--quiet", "--workspace", "--examples", "--target-dir"]).arg(profile.parent().unwrap());
        if !self.is_example() {
            cargo.args(["--bin", self.package()]);
        }
        match profile.file_name().and_then(|name| name.to_str()) {
            Some("debug") | None => {}
            Some(profile) => drop(cargo.args(["--profile", profile])),
        }
        let status = cargo.status().expect("cargo builds the server");
        assert!(status.success(), "{} does not build", self.package());
        if let Some(stamp) = stamp {
            File::create(stamp).unwrap();
        }
        program
    }
}
