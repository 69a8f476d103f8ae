//! Simulates relays on a model of Redis.
//!
//! | Modules | Contents |
//! |---|---|
//! | `histories` | The simulation of histories and revocations |
//! | `application` | The simulation of presence, rechecks, feeds, webhooks and wildcards |
//! | `accounts` | The simulation of missed bans and greedy users |
//! | `capacity` | The simulation of an engine that reaches `maxmemory` |
//! | `limits` | The simulation of relays with different files |
//! | `differential` | The comparison of relays with one node |
//! | `redis`, `server`, `stored` | The model, its interface, and what the scripts store in it |
//! | `relay`, `uplink`, `connection` | A relay's process, its network to the engine, and a client's connection to it |

pub mod accounts;
pub mod application;
pub mod capacity;
pub mod connection;
pub mod differential;
pub mod histories;
pub mod limits;
pub mod redis;
pub mod relay;
pub mod server;
pub mod stored;
mod trace;
pub mod uplink;
