//! The agent with real programs, by the blocks of the pages in `docs/guides/agent/`.

mod containers;
mod delegation;
mod envoy;
mod files;
mod monitoring;
mod servers;
mod stores;
mod systemd;
