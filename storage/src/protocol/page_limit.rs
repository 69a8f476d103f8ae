//! The limits on one page of a history read, which all stores share. An *ordinary* page has the default size, and a reader can ask for a
//! multiple of it.

/// The most bytes of frames in an ordinary page, unless the first frame alone is longer.
pub const PAGE_BYTES: usize = 256 << 10;
/// The messages of a full ordinary page.
pub const PAGE_MESSAGES: u64 = 1_024;
/// The size of the largest page, in ordinary pages. It fits into one frame of a link between nodes.
pub const PAGE_SCALE_MAX: u64 = 16;

/// The limits of one page. Requests have a single number for them: its lower half counts messages, and its upper half
/// is a cap on bytes, or 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageLimit {
    messages: u32,
    cap: u32,
}

impl PageLimit {
    /// A page that never exceeds `bytes`. It is empty if its first message does.
    pub fn capped(messages: u32, bytes: u32) -> Self {
        PageLimit { messages, cap: bytes.max(1) }
    }

    pub fn decode(limit: u64) -> Self {
        PageLimit { messages: limit as u32, cap: (limit >> u32::BITS) as u32 }
    }

    pub fn encode(self) -> u64 {
        u64::from(self.cap) << u32::BITS | self.messages()
    }

    pub fn messages(self) -> u64 {
        self.messages.into()
    }

    /// The size of the page, in ordinary pages. A reader asks for more bytes by asking for more messages. A store of an older
    /// version responds with ordinary pages.
    pub fn scale(self) -> usize {
        (self.messages() / PAGE_MESSAGES).clamp(1, PAGE_SCALE_MAX) as usize
    }

    /// The most bytes of frames in a page with several messages.
    pub fn bytes(self) -> usize {
        self.first_bytes().min(PAGE_BYTES * self.scale())
    }

    /// The most bytes of the first frame.
    pub fn first_bytes(self) -> usize {
        if self.cap == 0 { usize::MAX } else { self.cap as usize }
    }
}
