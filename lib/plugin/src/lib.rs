//! Runs SPIRE's external plugins, for the server and the agent.
//!
//! | module | what it does |
//! | --- | --- |
//! | `config`, `kind` | the section `[[plugins]]`, and the types of plugins |
//! | `plugin`, `conversation` | the handle through which a plugin is called, and streams with challenges |
//! | `supervisor` | restarts a plugin that crashes, hangs or responds invalidly |
//! | `instance` | one run of a plugin: go-plugin's protocol, `Init` and `Configure` |
//! | [`process`], [`output`] | starts the program, and reads its handshake and its log |
//! | `host_metrics` | the host service `Metrics` |
//! | [`sdk`] | generated messages and clients |
//!
//! What a type of plugin does is in the crate that uses it.

mod config;
mod conversation;
mod host_metrics;
mod instance;
mod kind;
pub mod output;
mod plugin;
pub mod process;
pub mod sdk;
mod supervisor;

pub use config::{PluginConfig, read_config};
pub use conversation::Conversation;
pub use instance::Host;
pub use kind::{Kind, Program};
pub use plugin::{Plugin, Plugins};
