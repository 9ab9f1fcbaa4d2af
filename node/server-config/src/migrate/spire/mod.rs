//! Translates the keys of SPIRE's `server.conf`.
//!
//! A key is converted, or a remark says why not and what to do. A value that the schema rejects is
//! written as a comment, with a remark.

mod config_maps;
mod datastore;
mod federation;
mod node_attestors;
mod plugins;
mod server;
mod single_node;
#[cfg(test)]
mod tests;
mod validate;
mod vault;

use chancery_base::printable;
use chancery_config::hcl::HclError;
use chancery_config::spire::{Program, Remark, Section, Severity, Source, Work, listeners};
use toml::Value;

use crate::schema::KEYS;
use crate::{Config, Defaults, Problem};
pub use datastore::Datastore;
pub use single_node::{SingleNode, single_node};
pub use validate::{Invalid, validate};

/// A translated file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Translation {
    /// Chancery's configuration.
    pub toml: String,
    /// In the order of lines; those without a line come last.
    pub remarks: Vec<Remark>,
    /// Problems that `chancery validate` still reports: keys that the user has to fill in.
    pub left_open: Vec<Problem>,
}

/// Translates the text of a `server.conf`, HCL or JSON; `origin` names it in the result. Reads no
/// other files.
///
/// # Errors
/// The text is neither.
pub fn translate(text: &str, origin: &str) -> Result<Translation, HclError> {
    translate_source(&Source::new(text, origin))
}

/// [`translate`] with flags, and with the files that plugins name.
///
/// # Errors
/// As [`translate`].
pub fn translate_source(source: &Source<'_>) -> Result<Translation, HclError> {
    let (mut work, _) = carry(source)?;
    let why = "set to \"spire\", so that the missing keys mean what they mean to SPIRE; \"safe\" is \
               better (docs/reference/configuration.md#defaults)";
    work.add(Severity::Info, None, "defaults", why);
    add_cluster_placeholders(&mut work);
    let (toml, remarks) = work.finish(&[
        format!(
            "Written from {} by `chancery migrate config`.",
            printable(source.origin)
        ),
        "Every key: docs/reference/configuration.md. Check it with `chancery server validate -config FILE`."
            .to_owned(),
    ]);
    let left_open = Config::parse(&toml, source.origin).err();
    Ok(Translation {
        left_open: left_open.map_or_else(Vec::new, |errors| errors.problems),
        toml,
        remarks,
    })
}

/// Converts the keys that SPIRE has, and finds its datastore.
fn carry(source: &Source<'_>) -> Result<(Work, Option<Datastore>), HclError> {
    let items = source.parse(Program::Server)?;
    let mut work = Work::new(Program::Server, &KEYS, source);
    // Keys that the file lacks keep their meaning.
    let defaults = Defaults::Spire.as_str();
    work.set_at((None, "defaults".to_owned()), "defaults", defaults.into());
    let mut file = Section::file(&items);
    match work.section(&mut file, "server") {
        Some(section) => server::carry(&mut work, section),
        None => work.remark(None, "server", "the file has no section of this name"),
    }
    let plugins = work.section(&mut file, "plugins");
    let datastore = plugins.and_then(|section| plugins::carry(&mut work, section));
    if let Some(section) = work.section(&mut file, "telemetry") {
        listeners::telemetry(&mut work, section);
    }
    if let Some(section) = work.section(&mut file, "health_checks") {
        listeners::health_checks(&mut work, section);
    }
    work.refuse_unknown(&file);
    Ok((work, datastore))
}

/// The address that agents connect to, as far as the translation knows it.
fn api_address(work: &Work) -> std::net::SocketAddr {
    let address = work.draft.get("api.address").and_then(Value::as_str);
    let address = address.and_then(|address| address.parse().ok());
    address.unwrap_or(server::ADDRESS_DEFAULT)
}

/// Adds the keys that a cluster needs and SPIRE does not have.
fn add_cluster_placeholders(work: &mut Work) {
    let api = api_address(work);
    if api.ip().is_unspecified() {
        let example = Value::from(format!("node-1.example.org:{}", api.port()));
        work.draft.add_placeholder("api.advertise", &example);
        let why = "to fill in: the name or address under which others reach api.address; SPIRE has no such setting";
        work.add(Severity::Info, None, "api.advertise", why);
    }
    let peers = ["node-1", "node-2", "node-3"].map(|n| format!("{n}.example.org:8082"));
    for (path, example) in [
        ("peer.address", Value::from("0.0.0.0:8082")),
        ("peer.advertise", "node-1.example.org:8082".into()),
        ("cluster.peers", Vec::from(peers).into()),
        ("cluster.secret_file", "/etc/chancery/cluster.secret".into()),
    ] {
        work.draft.add_placeholder(path, &example);
    }
    work.add(
        Severity::Info,
        None,
        "cluster.peers",
        "to fill in: the addresses of all nodes, the same list on each; SPIRE has no such setting. \
         Several nodes need peer.address, peer.advertise and cluster.secret_file too; one node \
         alone names itself: cluster.peers = [\"127.0.0.1:8082\"]",
    );
}
