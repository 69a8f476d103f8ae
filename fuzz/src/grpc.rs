//! The frames and messages of gRPC calls, in both encodings of gRPC-Web.

use crate::gateway::Run;

const METHODS: [&str; 4] =
    ["wrs.v1.Relay/Publish", "wrs.v1.Relay/Ask", "wrs.v1.Relay/Subscribe", "grpc.health.v1.Health/Check"];

/// In the second byte, the two lowest bits select the method and the next bit selects Base64. The rest is the body.
pub(crate) fn run(data: &[u8]) {
    Run::check(data, |run, input| {
        let [choice, body @ ..] = input else { return };
        let content_type = if choice & 4 == 0 { "application/grpc-web" } else { "application/grpc-web-text" };
        run.post(0, &format!("/{}?token=%0", METHODS[usize::from(choice & 3)]), content_type, body);
    });
}
