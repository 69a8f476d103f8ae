//! The storage thread on real files.

use wrs_storage::protocol::{
    Append, Blob, ChannelKey, Founding, Health, Kind, Leadership, Member, Message, Operation, Request, Response,
    Settings, ShardAddr, Start, View, Wanted, Write,
};

use super::*;
use crate::conformance::Scratch;
use crate::services::disk::{Directory, PARTITION_DIRECTORY};

const CHANNEL: ChannelKey = ChannelKey(7);

struct Node {
    thread: StorageThread,
    outputs: Receiver<Output>,
    session: u64,
}

impl Node {
    fn start(scratch: &Scratch, session: u64, founding: Option<Founding>) -> Node {
        let (sender, outputs) = mpsc::channel();
        let thread = StorageThread::start(scratch.path(), move |output| drop(sender.send(output))).unwrap();
        let node = Node { thread, outputs, session };
        node.show(founding);
        node
    }

    fn show(&self, founding: Option<Founding>) {
        let members = vec![Member { node: 1, session: Some(self.session), is_stopping: false, is_leaving: false }];
        let view = View {
            node: 1,
            session: self.session,
            is_serving: true,
            members,
            founding,
            bytes_max: 1 << 30,
            ..View::default()
        };
        self.thread.send(vec![protocol::encode(&Input::View(view))]);
    }

    fn wait_for<T>(&self, select: impl FnMut(Output) -> Option<T>) -> T {
        std::iter::from_fn(|| self.outputs.recv_timeout(Duration::from_secs(60)).ok()).find_map(select).unwrap()
    }

    fn leadership(&self) -> Leadership {
        self.wait_for(|output| if let Output::Status(status) = output { status.leadership } else { None })
    }

    fn request(&self, leadership: Leadership, request: Request) -> Response {
        let from = ShardAddr { session: self.session, shard: 0 };
        self.thread.send(vec![protocol::encode(&Input::Request { from, leadership, request })]);
        self.wait_for(
            |output| if let Output::Responses { mut responses, .. } = output { responses.pop() } else { None },
        )
    }
}

/// Creates a partition with one message, and stops.
fn store_message(scratch: &Scratch) -> Founding {
    let node = Node::start(scratch, 1, None);
    let founding = node.wait_for(|output| if let Output::Founded(founding) = output { Some(founding) } else { None });
    node.show(Some(founding));
    let settings = Settings { size: 10, bytes: 1000, kind: Kind::History { ttl_ms: 1 << 30 } };
    let messages = vec![Message { size: 5, frame: Blob(Bytes::from_static(b"hello")) }];
    let append = Append::new(settings, 1, 0, messages.into());
    let write = Write { number: 1, confirmed: 0, channel: CHANNEL, operation: Operation::Append(append) };
    let response = node.request(node.leadership(), Request::Write(write));
    assert!(matches!(response, Response::Written { result: Ok(_), .. }), "{response:?}");
    founding
}

#[test]
fn a_message_survives_a_restart() {
    let scratch = Scratch::new();
    let founding = store_message(&scratch);
    assert_eq!(Directory::open(scratch.path()).unwrap().warnings, [""; 0]);

    let node = Node::start(&scratch, 2, Some(founding));
    let wanted = Wanted { start: Start::Oldest, before: None, limit: 10, newest: false, follow: false };
    let response = node.request(node.leadership(), Request::Read { ticket: 1, channel: CHANNEL, wanted });
    let Response::Page { page, .. } = response else { panic!("{response:?}") };
    assert_eq!(page.batches[0].frames.0, "hello");
}

#[test]
fn missing_files_are_reported_and_not_created_again() {
    let scratch = Scratch::new();
    let founding = store_message(&scratch);
    let directory = scratch.path().join(PARTITION_DIRECTORY);
    std::fs::remove_dir_all(&directory).unwrap();

    let node = Node::start(&scratch, 2, Some(founding));
    node.wait_for(|output| matches!(output, Output::Status(status) if status.health == Health::Damaged).then_some(()));
    node.thread.stop();
    assert!(!directory.exists());
}

#[test]
fn an_undecodable_input_is_reported() {
    let scratch = Scratch::new();
    let node = Node::start(&scratch, 1, None);
    node.thread.send(vec![Bytes::from_static(&[0x7f, 0, 0])]);
    let reason = node.wait_for(|output| if let Output::Undecodable(reason) = output { Some(reason) } else { None });
    assert_eq!(reason, "an input of 3 bytes is malformed");
}

#[test]
fn the_lowest_documented_file_limit_reserves_enough_for_the_data_directory() {
    // The partition's parent directory, and the control plane's log, snapshot and reserve.
    const OTHER_FILES: u64 = 4;
    assert!(wrs_core::unstable::settings::ReservedFiles::for_limit(256).own > Partition::OPEN_FILES_MAX + OTHER_FILES);
}

#[test]
fn the_room_for_an_unreadable_old_store_is_estimated() {
    let scratch = Scratch::new();
    let partition = scratch.path().join(PARTITION_DIRECTORY);
    std::fs::create_dir_all(&partition).unwrap();
    std::fs::write(partition.join("store.redb"), [1; 8192]).unwrap();
    let warning = check_migration(scratch.path()).unwrap().unwrap();
    assert!(warning.contains("needs up to") && !warning.contains("damaged"), "{warning}");
}

#[test]
fn a_gentle_removal_leaves_a_hard_link_intact() {
    use wrs_storage::partition::Disk;

    let scratch = Scratch::new();
    let (directory, link) = (PartitionDirectory::new(scratch.path()), scratch.path().join("copy"));
    for name in ["linked", "alone"] {
        directory.create(name).unwrap().set_size(5 << 20).unwrap();
    }
    std::fs::hard_link(scratch.path().join(PARTITION_DIRECTORY).join("linked"), &link).unwrap();
    for name in ["linked", "alone"] {
        directory.remove_gently(name).unwrap();
    }
    assert_eq!((directory.list().unwrap().len(), link.metadata().unwrap().len()), (0, 5 << 20));
}
