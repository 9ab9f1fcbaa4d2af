//! The agent with real programs, by the code blocks of the manual.

mod containers;
mod delegation;
mod envoy;
mod files;
mod monitoring;
mod servers;
mod stores;
mod systemd;
