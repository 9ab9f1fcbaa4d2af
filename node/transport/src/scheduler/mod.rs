//! Decides in which order connections, calls and handshakes run on the CPUs.
//!
//! By default, hyper starts a tokio task for each call and writes each HTTP/2 frame to the
//! socket by itself, and tokio runs all tasks in the order in which they became ready. This
//! module replaces that where it costs throughput:
//!
//! - **Calls** ([`connection`]): the first few calls of a connection run in the task of the
//!   connection. An agent has one call in progress, rarely two. A separate task often wakes up on
//!   another CPU, and wakes the connection again when it has the response.
//! - **Writes** ([`write_buffer`]): a connection writes once per run of its task. Headers, message
//!   and trailers of a response would otherwise be three TLS records, three system calls, and
//!   three wake-ups of the client.
//! - **Handshakes** ([`handshakes`]): one runs per CPU, and the others wait in a queue
//!   ([`slot_queue`]). A handshake takes as much CPU time as a dozen calls. When hundreds of agents
//!   reconnect, each call would wait for all of their handshakes.
//!
//! Calls above the limit of a connection have tasks of their own, so that a connection with
//! many calls uses all CPUs. On the peer port all calls do: a call that waits for the disk
//! must not delay heartbeats.
//!
//! This code is only worth its size while it is at least 10 % faster than the defaults.
//! `cargo bench -p chancery-transport --features testing --bench scheduler` runs both in one
//! process and prints the ratio.

#[cfg(feature = "testing")]
pub mod comparison;
mod connection;
mod handshakes;
mod slot_queue;
mod write_buffer;

pub(crate) use connection::{CallExecutor, ConnectionTask};
pub(crate) use handshakes::HandshakeScheduler;
pub(crate) use slot_queue::{Priority, Slot, SlotQueue};
pub(crate) use write_buffer::{ClientExecutor, WriteBuffer};
