//! Rotation of the cluster secret and of the link certificate while the cluster keeps running.

use wrs_tests::real::{Certificate, Cluster, Response, Runtime, Server, scenario, until, view};

/// Rotates the secret in two rolling restarts. The first adds the new secret, and the second removes the old one.
#[test]
#[ignore = "long: scripts/test-long"]
fn a_secret_is_replaced_node_by_node() {
    scenario(|runtime| {
        let mut cluster = Cluster::of(runtime, 3, &["WRS_CLUSTER_SECRET=the old one, a phrase"]);
        let channel = cluster.node(0).channel("pub-sub");
        for old in ["WRS_CLUSTER_SECRET_OLD=the old one, a phrase", "WRS_CLUSTER_SECRET_OLD="] {
            for index in 0..3 {
                cluster.set(index, "WRS_CLUSTER_SECRET=the new one");
                cluster.set(index, old);
                cluster.kill(index);
                cluster.start(index);
                cluster.ready();
                let mut clients = cluster.spread(&channel, 3, "");
                clients[index].send("still here");
                assert!(clients.iter_mut().all(|client| client.text() == "still here"));
            }
        }
    });
}

/// The certificate and key files for a node's links.
struct Files(Certificate);

impl Files {
    fn new() -> Files {
        Files(Certificate::new())
    }

    /// Returns the certificates and the key, in PEM format.
    fn read(&self) -> (String, String) {
        let read = |name| std::fs::read_to_string(self.0.directory().join(name)).unwrap();
        (read("cert.pem"), read("key.pem"))
    }

    fn write(&self, (certificates, key): &(String, String)) {
        std::fs::write(self.0.directory().join("cert.pem"), certificates).unwrap();
        std::fs::write(self.0.directory().join("key.pem"), key).unwrap();
    }

    fn start(&self, runtime: &Runtime) -> Server {
        let settings = [self.0.cert_setting(), self.0.key_setting()];
        let [cert, key] = settings.map(|setting| setting.replace("WRS_SSL_", "WRS_NODE_SSL_"));
        runtime.start(&[&cert, &key])
    }
}

fn join(server: &Server, to: &Server) -> Response {
    server.post(&format!("/cluster/join/127.0.0.1:{}", to.node_port), "")
}

/// Makes a node reload its files, and waits until it has.
fn reload(server: &Server) {
    let times = || server.log().iter().filter(|line| line.contains("certificates-read")).count();
    let before = times();
    server.signal("HUP");
    until("the files are read again", || (times() > before).then_some(()));
}

/// Rotates the certificate in three steps: trust both certificates, switch to the new key, and drop the old
/// certificate.
///
/// Nodes reload their files without a restart. At each step, a node that has taken it can open a link to one that has
/// not.
#[test]
#[ignore = "long: scripts/test-long"]
fn a_certificate_is_replaced_node_by_node() {
    scenario(|runtime| {
        let (old, new) = (Files::new().read(), Files::new().read());
        let both = format!("{}{}", old.0, new.0);
        let steps = [old.clone(), (both.clone(), old.1), (both, new.1.clone()), new];
        let files = [Files::new(), Files::new()];
        for files in &files {
            files.write(&steps[0]);
        }
        let nodes = files.each_ref().map(|files| files.start(runtime));
        assert_eq!(join(&nodes[1], &nodes[0]).status, 200);
        for step in &steps[1..] {
            for (index, server) in nodes.iter().enumerate() {
                files[index].write(step);
                reload(server);
                // A new node with this node's files must be admitted by the other node.
                let visitor = files[index].start(runtime);
                let joined = join(&visitor, &nodes[1 - index]);
                assert_eq!(joined.status, 200, "{}", joined.text());
                assert_eq!(view(&visitor)["cluster"], view(server)["cluster"]);
                visitor.signal("TERM");
                until("the node has left", || (view(server)["nodes"].as_array()?.len() == 2).then_some(()));
            }
        }
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn an_untrusted_certificate_is_reported_at_both_ends() {
    scenario(|runtime| {
        let (ours, theirs) = (Files::new(), Files::new());
        let (server, stranger) = (ours.start(runtime), theirs.start(runtime));
        let unknown = "the peer's certificate is not in WRS_NODE_SSL_CERT_PATH";
        let untrusted = "the peer does not trust the certificate of this node";
        let problem = join(&stranger, &server).problem(502);
        assert!(problem.contains(unknown), "{problem}");
        server.logged(untrusted);
        // Now the joining node trusts the server, but the server does not trust it.
        let (certificate, key) = theirs.read();
        theirs.write(&(certificate + &ours.read().0, key));
        reload(&stranger);
        let problem = join(&stranger, &server).problem(502);
        assert!(problem.contains(untrusted), "{problem}");
        server.logged(unknown);
        let problem = join(&runtime.start(&[]), &server).problem(502);
        assert!(problem.contains("the peer uses TLS"), "{problem}");
        server.logged("the peer does not speak TLS");
    });
}
