//! Tests the error messages of the server on systems where it cannot run.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a test that cannot run has failed")]

#[allow(dead_code, reason = "these tests use only some of the helpers")]
#[path = "../../tests/src/real/process.rs"]
#[expect(unreachable_pub, reason = "the file is a public module of wrs-tests")]
mod process;

use std::process::{Command, Output};

const PROGRAM: &str = env!("CARGO_BIN_EXE_wrs-glommio");

fn in_shell(script: &str) -> Output {
    process::output(Command::new("sh").args(["-c", script, PROGRAM])).unwrap()
}

#[test]
fn too_little_locked_memory_exits_with_2_and_suggests_the_smol_server() {
    let output = in_shell("ulimit -l 64 && WRS_API_PORT=0 exec \"$0\"");
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2), "{stderr}");
    assert_eq!(stderr.lines().count(), 1, "{stderr}");
    assert!(
        stderr.contains("64 KiB") && stderr.contains("ulimit -l") && stderr.contains("cargo run --release"),
        "{stderr}"
    );
    assert!(output.stdout.is_empty());
}

#[test]
fn check_warns_if_the_server_cannot_start_on_this_system() {
    let output = in_shell("ulimit -l 64 && exec \"$0\" check");
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(0), "{stderr}");
    assert!(
        stderr.contains("warning: the server cannot start on this system") && stderr.contains("64 KiB"),
        "{stderr}"
    );
}

#[test]
#[ignore = "needs io_uring: scripts/test-long"]
fn a_soft_limit_on_locked_memory_is_raised() {
    // The address cannot be bound. Reaching that error shows that the check of locked memory has passed.
    let output = in_shell("ulimit -S -l 64 && WRS_BIND=192.0.2.1 WRS_AUTH=false exec \"$0\"");
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(!stderr.contains("KiB"), "{stderr}");
    assert_eq!(output.status.code(), Some(1), "{stderr}");
}

#[test]
fn commands_that_need_no_ring_work_without_one_and_use_the_programs_name() {
    for (arguments, start) in
        [("--version", "wrs-glommio "), ("--help", "wrs-glommio "), ("help sub", "usage: wrs-glommio sub ")]
    {
        let output = in_shell(&format!("ulimit -l 0 && exec \"$0\" {arguments}"));
        assert!(output.status.success());
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(text.starts_with(start) && !text.contains("wrs create"), "{text}");
    }
    let complete = "COMP_WORDS=(wrs-glommio sub --si) COMP_CWORD=2; _wrs-glommio wrs-glommio --si sub; echo $COMPREPLY";
    let completed = in_shell(&format!("ulimit -l 0 && (\"$0\" completions bash && echo '{complete}') | bash --norc"));
    assert_eq!(String::from_utf8(completed.stdout).unwrap(), "--since\n");
    let refused = in_shell("exec \"$0\" sub x");
    assert!(String::from_utf8(refused.stderr).unwrap().starts_with("wrs-glommio: "));
}
