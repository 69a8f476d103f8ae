//! `wrs init`: writes a configuration file and its secret files. It never overwrites a file, and only appends to `.gitignore`.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
#[cfg(unix)]
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::arguments::Arguments;
use crate::failure::Failure;
use crate::grammar::Grammar;
use crate::program::command_line;
use crate::stderr::note;
use crate::stdio::Output;

/// The template ends with the namespace `jobs`.
const TEMPLATE: &str = include_str!("init.toml");
/// For `wrs test-server`. It has the default `attempts`, because a test may wait for a dead letter, and allows `segment`.
pub(crate) const TEST_TEMPLATE: &str =
    concat!("escapes = true\n", include_str!("init.toml"), "queue = { keep = \"1d\" }\n");
/// Follows the template.
const JOB_SETTINGS: &str = "\
# The wait after a failed attempt doubles from 1 second to 15 minutes, so 25 attempts outlast an outage of almost 4 hours.
# A finished task and its result can be looked up for a day.
queue = { attempts = 25, keep = \"1d\" }
";
/// The line in `.gitignore` for the template's data directory.
const IGNORED_DATA: &str = "/data/";
/// The random bytes in each secret.
const SECRET_BYTES: usize = 32;

/// The grammar of `init`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "init [DIRECTORY]",
    about: "Writes the configuration file wrs.toml, and a random API token and JWT secret in secrets/. The file enables \
            authentication, a data directory, limits, and namespaces for rooms, users, streams and jobs. DIRECTORY \
            defaults to the current one. If one of the files exists, nothing is written. It also adds the data \
            directory to .gitignore.",
    positionals: 0..=1,
    needs_node: false,
    ..Grammar::PLAIN
};

struct NewFile {
    path: PathBuf,
    content: String,
    #[cfg_attr(not(unix), expect(dead_code))]
    mode: u32,
}

/// Writes the files, and prints the next commands.
pub(crate) async fn run(mut arguments: Arguments) -> Result<(), Failure> {
    let directory = PathBuf::from(arguments.next().unwrap_or_default());
    if directory.extension().is_some_and(|extension| extension == "toml") {
        return Err(Failure::usage("init takes a directory, and writes wrs.toml into it"));
    }
    let (config, secrets) = (directory.join("wrs.toml"), directory.join("secrets"));
    let mut files = vec![
        NewFile { path: config.clone(), content: [TEMPLATE, JOB_SETTINGS].concat(), mode: 0o644 },
        NewFile { path: secrets.join("api-token"), content: random_secret()?, mode: 0o600 },
        NewFile { path: secrets.join("jwt"), content: random_secret()?, mode: 0o600 },
    ];
    if let Some(file) = files.iter().find(|file| file.path.symlink_metadata().is_ok()) {
        let path = file.path.display();
        return Err(Failure::refused(format!("{path} already exists; remove it, or choose another directory")));
    }
    let names: Vec<_> = files.iter().map(|file| file.path.display().to_string()).collect();
    if !secrets.is_dir() {
        create_private_directory(&directory, &secrets).map_err(|error| cannot_create(&secrets, &error))?;
        files.push(NewFile { path: secrets.join(".gitignore"), content: "*\n".to_owned(), mode: 0o600 });
    }
    write_all(&files)?;
    let ignore_file = directory.join(".gitignore");
    if let Err(error) = ignore_data_directory(&ignore_file) {
        note(&format!(
            "cannot add {IGNORED_DATA} to {}: {error}; keep it out of version control",
            ignore_file.display()
        ));
    }
    Output::new().last(format!("Created {}.\n\n{}", names.join(", "), next_commands(&config)).as_bytes()).await
}

/// Adds the data directory to a `.gitignore`, which may exist. Unlike a file inside the directory, the line survives its removal.
fn ignore_data_directory(path: &Path) -> io::Result<()> {
    let content = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        content => content?,
    };
    if content.split(|byte| *byte == b'\n').any(|line| line.trim_ascii_end() == IGNORED_DATA.as_bytes()) {
        return Ok(());
    }
    let line_break = if content.is_empty() || content.ends_with(b"\n") { "" } else { "\n" };
    let mut file = OpenOptions::new().append(true).create(true).open(path)?;
    file.write_all(format!("{line_break}{IGNORED_DATA}\n").as_bytes())
}

fn random_secret() -> Result<String, Failure> {
    let mut bytes = [0; SECRET_BYTES];
    getrandom::fill(&mut bytes).map_err(|error| Failure::refused(format!("cannot get random bytes: {error}")))?;
    // No final line break, so that a backend gets the same secret whether or not it trims the file.
    Ok(bytes.map(|byte| format!("{byte:02x}")).concat())
}

fn create_private_directory(parent: &Path, path: &Path) -> io::Result<()> {
    fs::create_dir_all(parent)?;
    let builder = &mut DirBuilder::new();
    #[cfg(unix)]
    builder.mode(0o700);
    builder.create(path)
}

/// Writes all files. After an error, it removes those that it has created.
fn write_all(files: &[NewFile]) -> Result<(), Failure> {
    let mut created = Vec::new();
    for file in files {
        let mut options = OpenOptions::new();
        #[cfg(unix)]
        options.mode(file.mode);
        let written = options.write(true).create_new(true).open(&file.path).and_then(|mut output| {
            created.push(&file.path);
            output.write_all(file.content.as_bytes()).and_then(|()| output.sync_all())
        });
        if let Err(error) = written {
            // The first error is the one to report.
            for path in created {
                drop(fs::remove_file(path));
            }
            return Err(cannot_create(&file.path, &error));
        }
    }
    Ok(())
}

fn cannot_create(path: &Path, error: &io::Error) -> Failure {
    Failure::refused(format!("cannot create {}: {error}", path.display()))
}

fn next_commands(config: &Path) -> String {
    let wrs = command_line(Some(config));
    format!(
        "Start the server:\n\n  {wrs}\n\n\
         In another terminal, publish and subscribe as the user ada:\n\n  \
         token=$({wrs} jwt ada)\n  \
         {wrs} pub room:lobby \"$token\" hello\n  \
         {wrs} sub room:lobby \"$token\" --since all"
    )
}
