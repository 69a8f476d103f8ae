//! The pictures of the console that the pages show. `scripts/screenshots` takes them.

/// One PNG file.
#[derive(Debug)]
#[non_exhaustive]
pub struct Screenshot {
    /// The file name, as the pages have it.
    pub name: &'static str,
    /// The contents.
    pub png: &'static [u8],
}

macro_rules! screenshot {
    ($name:literal) => {
        Screenshot { name: $name, png: include_bytes!($name) }
    };
}

/// Every picture of the manual.
pub static SCREENSHOTS: &[Screenshot] = &[
    screenshot!("console.png"),
    screenshot!("console-blocked.png"),
    screenshot!("console-dead.png"),
    screenshot!("console-refusals.png"),
];
