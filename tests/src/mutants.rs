//! Tells the copy that `scripts/mutants` writes from the repository.

use std::path::Path;

/// Ends a program outside the copy, where it would search through all its seeds and then report every mutant as a survivor.
pub fn exit_unless_in_copy() {
    if !Path::new(env!("CARGO_MANIFEST_DIR")).join("../.copied-files").exists() {
        eprintln!("Mutants exist only in a copy of the source. Build this program there: see tests/mutants/README.md.");
        std::process::exit(2);
    }
}
