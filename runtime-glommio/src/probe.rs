//! Checks that this system can run the server, because glommio would panic otherwise.

use std::io;

use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::ring;

/// The locked memory that glommio needs to create an executor.
const LOCKED_BYTES_MIN: u64 = 512 << 10;
/// The advice that ends each error message.
const ALTERNATIVE: &str = "use the wrs binary (smol runtime), which takes the same options: cargo run --release";

/// Returns a one-line error if the server cannot run on this system.
pub(crate) fn check() -> Result<(), String> {
    raise_locked_memory()?;
    ring::probe().map_err(|error| format!("{}; {ALTERNATIVE}", reason(&error)))
}

/// Returns the message for when one of `shards` shards could not be created.
pub(crate) fn start_error(shards: usize, error: &io::Error) -> String {
    format!("cannot start {shards} shards: {}; lower WRS_SHARDS, or {ALTERNATIVE}", reason(error))
}

/// Raises the soft limit on locked memory to the hard limit, and checks that it is high enough.
fn raise_locked_memory() -> Result<(), String> {
    let limit = getrlimit(Resource::Memlock);
    if limit.current != limit.maximum {
        // The resulting limit is checked below.
        let _ = setrlimit(Resource::Memlock, Rlimit { current: limit.maximum, maximum: limit.maximum });
    }
    match getrlimit(Resource::Memlock).current {
        Some(bytes) if bytes < LOCKED_BYTES_MIN => Err(format!(
            "the limit on locked memory is {} KiB and glommio needs {} KiB: raise it (ulimit -l, --ulimit memlock) or {ALTERNATIVE}",
            bytes >> 10,
            LOCKED_BYTES_MIN >> 10
        )),
        _ => Ok(()),
    }
}

/// Explains why a ring could not be created.
fn reason(error: &io::Error) -> String {
    match Errno::from_io_error(error) {
        Some(Errno::NOSYS) => "this kernel does not support io_uring".to_owned(),
        Some(Errno::PERM | Errno::ACCESS) => {
            "io_uring is blocked (by a seccomp profile, as in many containers, or by kernel.io_uring_disabled)"
                .to_owned()
        }
        Some(Errno::INVAL) => "this kernel's io_uring is too old (Linux 6.1 or newer is needed)".to_owned(),
        Some(Errno::NOMEM) => format!("not enough memory for io_uring (see ulimit -l): {error}"),
        _ => format!("io_uring cannot be used: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_error_has_a_specific_reason() {
        let of = |errno: Errno| reason(&io::Error::from(errno));
        assert!(of(Errno::NOSYS).contains("does not support io_uring"));
        assert!(of(Errno::PERM).contains("seccomp"));
        assert!(of(Errno::INVAL).contains("6.1"));
        assert!(of(Errno::NOMEM).contains("ulimit -l"));
        assert!(of(Errno::MFILE).contains("cannot be used"));
    }
}
