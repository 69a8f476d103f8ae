//! The directory of `wrs test-server`, which holds everything that a restart needs: the port, secrets, settings and data.
//!
//! A test server deletes its directory, so it opens only one whose state file names that same directory.

use std::fs::{self, DirBuilder};
use std::io;
#[cfg(unix)]
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::process::failure::Failure;
use crate::services::reload::read_file;

const STATE_FILE: &str = "test-server.json";
const STATE_BYTES_MAX: usize = 64 << 10;
const CONFIG_FILE: &str = "wrs.toml";
const NAMESPACES_FILE: &str = "namespaces.json";
const SECRET_BYTES: usize = 32;
const NAME_BYTES: usize = 8;

/// The secrets of a test server.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Secrets {
    pub(super) api_token: String,
    pub(super) jwt_secret: String,
    pub(super) authorize_secret: String,
}

impl Secrets {
    /// Random secrets. The variables are for a parent that hands its secrets out before the server starts.
    fn generate() -> io::Result<Self> {
        let secret = |variable: &str, prefix: &str| -> io::Result<String> {
            match std::env::var(variable) {
                Ok(value) if !value.is_empty() => Ok(value),
                _ => Ok(format!("{prefix}{}", random_hex::<SECRET_BYTES>()?)),
            }
        };
        Ok(Secrets {
            api_token: secret("WRS_TEST_API_TOKEN", "")?,
            jwt_secret: secret("WRS_TEST_JWT_SECRET", "")?,
            // 64 hexadecimal digits are also valid Base64.
            authorize_secret: secret("WRS_TEST_AUTHORIZE_SECRET", "whsec_")?,
        })
    }
}

/// A test server's directory, and the content of its state file.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct TestDirectory {
    path: PathBuf,
    /// 0 before the first start.
    port: u16,
    secrets: Secrets,
}

impl TestDirectory {
    /// Creates a directory that only this user can read, with `config` as its configuration file.
    pub(super) fn create(config: &str) -> Result<Self, Failure> {
        let parent = std::env::temp_dir();
        let create = || {
            let path = std::path::absolute(&parent)?.join(format!("wrs-test-{}", random_hex::<NAME_BYTES>()?));
            let directory = TestDirectory { path, port: 0, secrets: Secrets::generate()? };
            let builder = &mut DirBuilder::new();
            #[cfg(unix)]
            builder.mode(0o700);
            builder.create(&directory.path)?;
            fs::write(directory.config_file(), config)?;
            Ok(directory)
        };
        create().map_err(Failure::cannot(format!("cannot create a directory in {}", parent.display())))
    }

    /// Opens the directory of an earlier test server.
    pub(super) fn open(path: &Path) -> Result<Self, Failure> {
        let refuse = |why: String| {
            Failure::bad_configuration(format!("{} was not created by test-server: {why}", path.display()))
        };
        let state =
            read_file(&path.join(STATE_FILE), STATE_BYTES_MAX).map_err(|why| refuse(format!("{STATE_FILE}: {why}")))?;
        let directory: Self = serde_json::from_slice(&state).map_err(|_| refuse(format!("{STATE_FILE} is invalid")))?;
        match (directory.path.canonicalize(), path.canonicalize()) {
            (Ok(named), Ok(given)) if named == given => Ok(directory),
            _ => Err(refuse(format!("{STATE_FILE} belongs to another directory"))),
        }
    }

    /// Saves what a restart needs. With this copy of the settings, it depends on neither the original file nor its variables.
    pub(super) fn save(&self, port: u16, namespaces_json: &str, settings_toml: &str) -> io::Result<()> {
        self.replace(NAMESPACES_FILE, namespaces_json.as_bytes())?;
        self.replace(CONFIG_FILE, format!("namespaces = \"{NAMESPACES_FILE}\"\n{settings_toml}").as_bytes())?;
        self.replace(STATE_FILE, &serde_json::to_vec(&TestDirectory { port, ..self.clone() })?)
    }

    /// Replaces a file atomically, because tests kill the server at any time.
    fn replace(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let temporary = self.path.join(format!("{name}.new"));
        fs::write(&temporary, content)?;
        fs::rename(temporary, self.path.join(name))
    }

    pub(super) fn delete(&self) -> Result<(), Failure> {
        match fs::remove_dir_all(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result.map_err(Failure::cannot(format!("cannot delete {}", self.path.display()))),
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    pub(super) fn secrets(&self) -> &Secrets {
        &self.secrets
    }

    pub(super) fn config_file(&self) -> PathBuf {
        self.path.join(CONFIG_FILE)
    }

    pub(super) fn data_directory(&self) -> PathBuf {
        self.path.join("data")
    }
}

fn random_hex<const BYTES: usize>() -> io::Result<String> {
    let mut bytes = [0; BYTES];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(format!("cannot get random bytes: {error}")))?;
    Ok(bytes.map(|byte| format!("{byte:02x}")).concat())
}
