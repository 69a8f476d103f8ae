//! Finds the pages at the root of the repository.

fn main() -> std::io::Result<()> {
    // Without support for symbolic links, as is usual on Windows, Git checks out a file with the link's target.
    let is_unresolved_link = std::fs::read("root/SECURITY.md")?.starts_with(b"../");
    println!("cargo::rerun-if-changed=root/SECURITY.md");
    println!("cargo::rustc-env=ROOT_PAGES={}", if is_unresolved_link { "../" } else { "root/" });
    Ok(())
}
