//! Benchmarks for wrs. This page is the reference for their options. `benches/README.md` has the current results.
//!
//! | Program | Measures |
//! |---|---|
//! | `micro` | instructions and allocations in the core |
//! | `socket_bench` | real servers over loopback, compared with other WebSocket servers (peers) |
//! | `compression` | the size of compressed messages, compared with zlib level 6 |
//! | `durable` | durable channels and work queues, compared with Valkey and NATS JetStream |
//! | `scale` | many small channels that a backend publishes to, on many shards and nodes, compared with Valkey and Centrifugo |
//! | `million` | up to a million simulated users, and the pauses when a node stops, starts or crashes |
//! | `overload` | peak memory and stalls under extreme loads, and wildcards, compared with NATS |
//!
//! # `micro`
//! Counts instructions and allocations per unit of work (a message read, a request, a delivery). It drives the core through its
//! public API and does everything a runtime does except system calls, so machine load does not affect the results. Instruction
//! counts need valgrind; without it that column is empty.
//! ```sh
//! cargo run --release -p wrs-benches --features programs --bin micro                         # all cases
//! cargo run --release -p wrs-benches --features programs --bin micro -- --cases publish      # cases with this prefix
//! ```
//! It prints a Markdown table and exits with 1 if a budget is exceeded. Budgets cover allocations per unit, idle memory, and the
//! instructions of a request with 100,000 channels relative to one channel. They are defined with the cases in [`micro`].
//! `scripts/test-long` enforces the memory budgets. The instruction budgets are an ignored test that needs an optimized build.
//! `scripts/check-instructions` compares the counts of the main cases with `benches/instructions.json`.
//!
//! # `socket_bench`
//! Measures work per CPU-second of the server process. A *cell* is one workload. Each round restarts every server for every cell
//! and rotates their order (A B C, B C A, …). The server runs on core 0 (wrs with `WRS_SHARDS=1`) and the load generator on
//! core 1. Other processes are not charged to the server, but they still disturb its caches and wake-ups, so check the spread.
//! It needs Linux (epoll, `/proc`).
//! ```sh
//! cargo build --release -p wrs -p wrs-benches --features programs
//! target/release/socket_bench                                 # fan-out and echo, five rounds
//! target/release/socket_bench --cells fanout-100x64           # all cells with this prefix
//! target/release/socket_bench --cells idle,handshake,rest     # memory, connections, requests
//! target/release/socket_bench --cells readers,resume          # history, SSE, long polling and Pusher
//! target/release/socket_bench --cells list                    # all names
//! ```
//! It prints a Markdown table to stdout and progress to stderr, and exits with 1 if wrs lost a message or one of its runs failed.
//! Results are the *median (lower quartile–upper quartile)* over the rounds. Ratios are computed within each round first.
//!
//! | Option | Default | Meaning |
//! |---|---|---|
//! | `--server NAME=COMMAND` | `wrs=target/release/wrs` | a wrs server, which gets its port in `WRS_API_PORT`; repeatable |
//! | `--peer NAME=COMMAND` | | a peer that serves `/echo` and `/pub`, like `benches/peers/ws`; `{port}` is replaced with its port |
//! | `--cells NAME,…` | `fanout,echo` | name prefixes of the cells to run |
//! | `--rounds`, `--seconds`, `--warm-up` | 5, 1, 0.3 | number of rounds, measured seconds, warm-up seconds |
//! | `--server-core`, `--load-core` | 0, 1 | CPU affinity; `none` disables it |
//! | `--cert`, `--key` | generated with `openssl` | PEM files for the TLS cells |
//!
//! ## Cells
//! Messages are text frames with JSON from [`payload`]. Each receiver checks their sequence numbers. A missing, duplicated or
//! reordered message counts as *lost*, and that count must be 0.
//!
//! | Cell | Workload |
//! |---|---|
//! | `fanout-NxSIZE-single`, `-burst` | One publisher writes 1 or 32 messages, then waits until N subscribers and the publisher itself have them. |
//! | `echo-SIZE` | 50 clients with 8 messages in flight each. The note shows how evenly they were served. |
//! | `tls-…`, `deflate-…` | Fan-out and echo with TLS, or with compression by the server. |
//! | `readers-N-single-KIND`, `-burst-KIND` | Fan-out of 64 B to N subscribers of one kind. The note compares it with `plain`. |
//! | `readers-objects-…-connect` | The same over `/connect`. The note compares it with raw WebSockets that get frames of equal size. |
//! | `resume-10` | Connect with a cursor, receive ten missed messages, close. |
//! | `handshake-clean`, `-abrupt` | Connect, upgrade and disconnect, with or without a Close frame. |
//! | `push-pull-10x64` | One producer and ten workers, which must get equal shares. |
//! | `idle-plain`, `-tls` | Memory (`RssAnon`) per connection, with 9,000 connections. Needs `ulimit -n` above 9,100. |
//! | `rest-get`, `rest-post` | HTTP requests that read or create channels. |
//!
//! The kinds of readers are `plain` (WebSocket), `kept` (WebSocket with history), `pusher` (Pusher protocol, also for the
//! publisher), `events` (SSE with history) and `polls` (long polling with history).
//!
//! # `compression`
//! Compresses generated JSON of five sizes, or your own messages, for one subscriber and for 100, and prints the mean sizes.
//! ```sh
//! cargo run --release -p wrs-benches --features programs --bin compression -- --file messages.jsonl   # one message per line
//! ```
//!
//! # `durable`
//! Measures acknowledged publishes and acks with 200 B of JSON. Publishers have a JWT and send what the shipped clients send (see
//! `load/shipped.rs`), which includes a new idempotency key for each message. In its place, Valkey gets `SET key 1 NX EX 300`
//! before each `XADD`, and JetStream gets `Nats-Msg-Id`. The memory and backup cells send plain POSTs. The systems of a publish or
//! consume cell keep their data and take turns. Their CPU time includes the background work after a round, and their latency is
//! measured at half the rate of the slowest. The memory cells run only wrs and need 20 GB of disk space. They exit with 1 if a node
//! takes 384 MiB or more, or loses its lease.
//! ```sh
//! target/release/durable --valkey valkey-server --nats nats-server
//! cc -shared -fPIC -o target/slow_sync.so benches/slow_sync.c
//! target/release/durable --valkey valkey-server --preload $PWD/target/slow_sync.so   # every sync takes 2 ms
//! target/release/durable --nats nats-server --cells delivery   # latency from a publish to its subscribers
//! target/release/durable --cells steady                        # six minutes each with 10,000 and 100,000 channels
//! target/release/durable --cells memory
//! target/release/durable --cells backup                        # 2 GiB under load, and its restore
//! target/release/durable --cells feed
//! ```
//!
//! | Cell | Workload |
//! |---|---|
//! | `publish-pipelined-one`, `-many` | 64 `wrs.js` clients, each with 16 messages in flight, on 1 or 10,000 channels. |
//! | `publish-single`, `publish-concurrent` | One backend, or 64, send `POST /messages` like the packages and wait for each receipt. |
//! | `publish-channels`, `publish-replicated` | As `publish-concurrent`, on 10,000 channels or on three nodes. |
//! | `publish-streams` | 200 backends each publish to a channel with one SSE subscriber. |
//! | `consume-single`, `consume-batch` | 16 workers hold one task at a time, or 8 workers hold 100. |
//! | `steady-small`, `steady-large` | As `publish-pipelined`, from an empty directory, on 10,000 or 100,000 histories of 100 messages. One more client reads. |
//!
//! | Option | Default | Meaning |
//! |---|---|---|
//! | `--server COMMAND` | `target/release/wrs` | the server |
//! | `--baseline COMMAND` | none | another build of wrs, for the publish, consume and steady cells |
//! | `--valkey COMMAND`, `--nats COMMAND` | none | the peers, which sync every write; JetStream needs NATS 2.10 or later for that |
//! | `--cells NAME,…` | `publish,consume` | name prefixes of the cells to run; `list` prints all names |
//! | `--data-dir DIRECTORY` | `target` | an existing directory on the disk to measure |
//! | `--preload LIBRARY` | none | `LD_PRELOAD` for wrs and Valkey; JetStream is then left out |
//! | `--rounds`, `--seconds` | 3, 3 | number of rounds, seconds of each measurement |
//! | `--minutes` | 6 | the length of a steady cell for each system |
//! | `--server-core`, `--load-core` | 0, 1 | CPU affinity; `none` disables it |
//!
//! # `scale`
//! Measures how the costs of many small channels grow with shards and nodes, and compares a backend's requests with Valkey and with
//! an older release. It prints one table per server, in about three minutes for two servers. Both sides of a ratio run at the same
//! time and alternate in each round. All shards and nodes share one core, so 64 shards need no large machine. It needs `chrt` and a
//! file limit above 9,100, and fails if a message is lost.
//! ```sh
//! cargo build --release -p wrs -p wrs-glommio -p wrs-benches --features programs
//! old=$(scripts/extract-released 81942de) && (cd "$old" && cargo build --release -p wrs -p wrs-glommio)
//! target/release/scale --valkey valkey-server \
//!   --server wrs=target/release/wrs --baseline wrs="$old/target/release/wrs" \
//!   --server glommio=target/release/wrs-glommio --baseline glommio="$old/target/release/wrs-glommio"
//! ```
//!
//! | Cell | Workload |
//! |---|---|
//! | `memory` | Growth of `RssAnon` from 40,000 to 50,000 channels. |
//! | `subscribe` | 192 Pusher or `/connect` clients each subscribe to 8 channels without subscribers, and leave 8 others. |
//! | `wildcard` | The same on `/connect` with patterns of one user each, while other clients keep 10,000 such patterns. |
//! | `connect` | 1,000 WebSockets open and close at once, each on its own channel or all on one that every shard has. |
//! | `balance` | 256 backends POST to three nodes of 16 shards. It reports the share of each node's busiest thread. |
//! | `dead-node` | Each of three nodes is killed in turn. It reports the longest of 16 POSTs to another node. |
//! | `post` | 64 backends send `POST /messages` like the packages, with a JWT, a key and 200 B of JSON, and wait for each receipt. Each of 1,000 channels has two subscribers on `/connect`. |
//! | `single` | One backend POSTs 200 B to such channels with channel tokens and no key, which older releases accept too. |
//! | `trigger` | The same as `post` with Pusher's signed HTTP API. |
//! | `catch-up` | 16 readers fetch 100 messages from 50 histories: the newest, which wrs caches, or from random positions. |
//! | `compression` | The largest ratio that `compression` reports for many subscribers. |
//! | `shared-memory` | `RssAnon` of a relay that has published and subscribed to 1,000 or 10,000 shared channels, with and without 100,000 others in the engine. |
//! | `shared-relays` | 64 backends POST 200 B to 1,000 shared channels with full histories of 100 messages, and two subscribers on different relays. One row has a single backend, and one has 250 channels with a subscriber on each of 8 relays. |
//! | `shared-publish` | The same load on three relays and their engine, and on histories in a cluster of three nodes. |
//! | `stateless-costs` | The engine's scripts, commands and CPU time for publishes, feed records, presence and occupancy on two relays, without their idle work. Publishes have no key. Each of 1,000 channels has one operation in flight. A batch of presence is 250 users in 4 rooms at once. Joins and occupancy are the difference from a subscription without them. Then 8 and 256 relays are idle. |
//! | `stateless-growth` | Joins, feed records and 20,000 idle members on 2, 4 and 8 relays. Each channel has clients on two of them. |
//! | `stateless-death` | 5,000 users on 4 relays are in 20 rooms of ten each, with presence and a feed of it. One relay is killed, and half of its users reconnect. Other clients ping and publish every 5 ms. |
//! | `centrifugo-node` | wrs has a data directory. It and Centrifugo get 100,000 channels with a history, and the load of `post`. Then 1,000 users per round connect, subscribe to five new channels each, and leave. Then a backend sends one message without a key to 1,000 new channels at a time. Last, `RssAnon` for 4,000 idle users. |
//! | `centrifugo-relays` | The first three of those on three nodes that share a Valkey, whose CPU time is also reported separately. |
//! | `centrifugo-redis-cluster` | The same with a Redis Cluster of one primary. |
//!
//! | Option | Default | Meaning |
//! |---|---|---|
//! | `--server NAME=COMMAND` | `wrs=target/release/wrs` | a wrs server; repeatable |
//! | `--baseline NAME=COMMAND` | none | an older build of the server with this name, for `single` |
//! | `--valkey COMMAND` | none | for `post` and `catch-up`, and the engine of `shared-…`, `stateless-…` and `centrifugo-…`; `redis-server` works too |
//! | `--centrifugo COMMAND` | none | Centrifugo 6, for `centrifugo-…` |
//! | `--shared-channels COUNT` | 1,000 | scales all channel counts of `shared-…`, `stateless-costs` and `stateless-growth` |
//! | `--members COUNT` | 100,000 | the members of `stateless-death` |
//! | `--idle-relays COUNT` | 256 | the most relays of `stateless-costs` |
//! | `--cells NAME,…` | all | name prefixes of the cells to run |
//! | `--rounds`, `--seconds` | 9, 0.2 | number of rounds, seconds of each measurement |
//! | `--server-core`, `--load-core` | 0, 1 | CPU affinity; `none` disables it |
//!
//! # `million`
//! Simulates the users of one node or a cluster in memory, as if every shard had a core. [`million`] describes the model. It prints a row
//! for each phase, and then the main results. It exits with 1 if a message is lost or duplicated, and with 2 if it cannot finish. A user takes
//! about 10 kB on one node, and 17 kB on three. `cargo test` runs it at small sizes, and checks that its counts grow linearly.
//! ```sh
//! cargo build --release -p wrs-benches --features programs --bin million
//! target/release/million --users 100000                                           # a kill, a start and a stop on three nodes
//! target/release/million --users 100000 --baseline "$(benches/build-baseline)"    # the same, compared with the last release
//! target/release/million --users 1000000 --nodes 1 --memory-mb 14000              # mass expiry on one node
//! ```
//!
//! | Phase | What happens |
//! |---|---|
//! | `login` | All users connect and subscribe, which creates their channels. |
//! | `posts` | The backend POSTs 100 B to random users. It also does so in the next three phases, and does not retry. |
//! | `kill`, `stop` | The follower with the most users crashes, or shuts down gracefully. Its users reconnect with their cursors. |
//! | `start` | That node starts again from its data directory. |
//! | `expire-tokens` | All JWTs expire in the same second, and nobody returns. |
//! | `expire-channels` | Ten minutes later, all channels expire. |
//!
//! A *delay* is the time from a POST to its delivery, for a user who stays connected. Messages for the other users are listed as *resumed*.
//! The backend opens up to 5,000 connections to a node as it needs them, and they wait behind those of returning users. The delay *on an
//! open connection* leaves that wait out.
//! The *eviction time* is the part of a kill in which the leader waits for the node's lease to expire, at most 1.75 seconds. The rate of
//! first logins is the number of users divided by the CPU time of the busiest shard in `login`.
//!
//! | Option | Default | Meaning |
//! |---|---|---|
//! | `--users`, `--nodes`, `--shards` | 10,000, 3, 8 | the size; shards are per node |
//! | `--phases NAME,…` | `login,posts,kill,start,stop` | below three nodes, the default is `login,posts,expire-tokens,expire-channels` |
//! | `--room-size COUNT` | 20 | users in each room with presence |
//! | `--login-rate COUNT` | 5,000 | users who begin their login per second |
//! | `--post-rate COUNT` | one per user and minute, at least 1,000 | POSTs per second |
//! | `--backoff-ms MS` | 500, as in `wrs.js` | the longest delay before a user's first retry; it doubles up to 20 seconds |
//! | `--set NAME=VALUE` | | an environment variable of every node, such as `WRS_DRAIN_TIMEOUT=60000`; repeatable |
//! | `--charges BOOL` | `true` | whether to add the costs of TLS and the kernel, which `benches/README.md` lists |
//! | `--cpu-seconds`, `--memory-mb` | 1,800, 8,000 | limits of each build's run, which then ends with the results so far |
//! | `--baseline PROGRAM` | none | another build of `million`, which runs first with the same options |
//! | `--json BOOL` | `false` | prints the results in the form that `--baseline` reads |
//!
//! The nodes have the settings of `wrs init`, with five limits raised as needed: `max-channels`, the `maxChannels` of the namespace `user`,
//! `client-memory` to 256 MiB for every 40,000 users, `history-memory` to 64 MiB for every 31,250, and `drain-timeout` to 10 seconds for
//! every 70,000.

#[cfg(target_os = "linux")]
pub mod cell;
#[cfg(target_os = "linux")]
pub mod load;
#[cfg(target_os = "linux")]
pub mod million;
#[cfg(target_os = "linux")]
pub mod report;

pub mod arguments;
pub mod backend;
pub mod compressed;
pub mod counting;
pub mod micro;
pub mod payload;
mod tls_client;
