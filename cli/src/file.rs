//! Arguments of the form `@FILE`, which keep secrets out of the process list and the shell's history.

use std::fs::File;
use std::io::Read;

use wrs_core::unstable::text;

/// The maximum size of a file that is read for an argument.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Returns the path if the argument has the form `@FILE`.
pub(crate) fn path_in(argument: &str) -> Option<&str> {
    argument.strip_prefix('@').filter(|path| !path.is_empty())
}

/// Reads a text file in any of the encodings that common editors and shells write.
///
/// # Errors
/// A message if the file is unreadable, too large or not text.
pub(crate) fn read(path: &str) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    read.map_err(|error| error.to_string())?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("the file is larger than {FILE_BYTES_MAX} bytes"));
    }
    text::decode(&bytes).map(std::borrow::Cow::into_owned).map_err(|why| format!("the file is {why}"))
}
