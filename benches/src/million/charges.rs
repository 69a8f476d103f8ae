//! The costs of the kernel and of TLS, which the benchmark adds to those of the core.

use super::time::Nanos;

/// What a server spends outside of the core. All times are CPU time of the shard that does the work.
#[derive(Clone, Copy, Debug)]
pub struct Charges {
    accept: Nanos,
    socket: Nanos,
    system_call: Nanos,
    kernel_per_kib: Nanos,
    tls_handshake: Nanos,
    tls_record: Nanos,
    tls_per_kib: Nanos,
    tls_memory: u64,
}

impl Charges {
    /// Only the core has a cost.
    pub const NONE: Charges = Charges {
        accept: 0,
        socket: 0,
        system_call: 0,
        kernel_per_kib: 0,
        tls_handshake: 0,
        tls_record: 0,
        tls_per_kib: 0,
        tls_memory: 0,
    };

    /// The costs of a release build of `wrs` over loopback. `benches/README.md` says how each was measured.
    pub const MEASURED: Charges = Charges {
        accept: 10_000,
        socket: 27_000,
        system_call: 5_300,
        kernel_per_kib: 130,
        tls_handshake: 300_000,
        tls_record: 1_900,
        tls_per_kib: 470,
        tls_memory: 7_700,
    };

    /// The cost of accepting a connection on shard 0.
    pub(super) fn accept(&self) -> Nanos {
        self.accept
    }

    /// The cost of a new connection on its own shard: a full TLS handshake, and the registration and later the closing of its socket.
    pub(super) fn new_connection(&self) -> Nanos {
        self.socket + self.tls_handshake
    }

    /// The cost of one read or write on a link between nodes, which has no TLS.
    pub(super) fn link_transfer(&self, bytes: usize) -> Nanos {
        self.system_call + self.kernel_per_kib * bytes as u64 / 1_024
    }

    /// The cost of one read or write on a client's connection.
    pub(super) fn client_transfer(&self, bytes: usize) -> Nanos {
        self.link_transfer(bytes) + self.tls_record + self.tls_per_kib * bytes as u64 / 1_024
    }

    /// The bytes that a client's connection takes outside of the core, without the kernel's socket buffers.
    pub(super) fn connection_memory(&self) -> u64 {
        self.tls_memory
    }
}
