//! Arguments that stand in a file, `@FILE`, where no list of processes and no history of a shell shows them.

use std::fs::File;
use std::io::Read;

use wrs_core::unstable::text;

/// The longest file that is read for an argument, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The path that an argument names instead of saying the thing itself.
pub fn path_in(argument: &str) -> Option<&str> {
    argument.strip_prefix('@').filter(|path| !path.is_empty())
}

/// The text of a file, whatever editor or shell wrote it.
///
/// # Errors
/// Why there is none.
pub fn read(path: &str) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    read.map_err(|error| error.to_string())?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("the file is larger than {FILE_BYTES_MAX} bytes"));
    }
    text::decode(&bytes).map(std::borrow::Cow::into_owned).map_err(|why| format!("the file is {why}"))
}
