//! Binds ports below 1024 with the executable's `CAP_NET_BIND_SERVICE` file capability.
//!
//! The container image sets the capability as permitted but not effective. An effective one would keep the program
//! from starting in a container that drops all capabilities. It is therefore raised only when a bind is denied, and
//! lowered again afterwards.

use std::io;

/// Any user may bind this port and higher ones.
const FIRST_UNPRIVILEGED_PORT: u16 = 1024;

/// Calls `bind`. If access to a privileged `port` is denied, calls it again with the capability raised.
///
/// # Errors
/// The error of `bind`. If the privilege is missing, the message suggests a higher port.
pub(crate) fn bind(port: u16, bind: impl Fn() -> io::Result<()>) -> io::Result<()> {
    let refused = |error: &io::Error| {
        error.kind() == io::ErrorKind::PermissionDenied && (1..FIRST_UNPRIVILEGED_PORT).contains(&port)
    };
    let done = match bind() {
        Err(error) if refused(&error) => with_capability(&bind).unwrap_or(Err(error)),
        done => done,
    };
    done.map_err(|error| match refused(&error) {
        true => {
            io::Error::new(error.kind(), "this user is not permitted to use ports below 1024; choose a higher port")
        }
        false => error,
    })
}

/// Runs `act` with the capability raised on this thread. Returns `None` if it is not permitted.
#[cfg(target_os = "linux")]
fn with_capability<T>(act: impl Fn() -> T) -> Option<T> {
    use rustix::thread::{CapabilitySet, capabilities, set_capabilities};
    let before = capabilities(None).ok().filter(|sets| sets.permitted.contains(CapabilitySet::NET_BIND_SERVICE))?;
    let mut with = before;
    with.effective |= CapabilitySet::NET_BIND_SERVICE;
    set_capabilities(None, with).ok()?;
    let done = act();
    // Lowering a capability cannot fail.
    let _ = set_capabilities(None, before);
    Some(done)
}

/// Only Linux has file capabilities.
#[cfg(not(target_os = "linux"))]
fn with_capability<T>(_: impl Fn() -> T) -> Option<T> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permission_error_below_1024_suggests_a_higher_port() {
        let refuse = || Err(io::ErrorKind::PermissionDenied.into());
        assert!(bind(80, refuse).unwrap_err().to_string().contains("choose a higher port"));
        assert_eq!(bind(8080, refuse).unwrap_err().to_string(), "permission denied");
        assert_eq!(bind(80, || Err(io::ErrorKind::AddrInUse.into())).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        bind(80, || Ok(())).unwrap();
    }
}
