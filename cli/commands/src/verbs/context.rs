//! `context`: named clusters that commands call over the network.

mod departments;

use std::path::PathBuf;

use chancery_admin_client::connect::SOCKET_VARIABLE;
use chancery_admin_client::contexts::{Context, ContextFiles, Contexts};
use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::network::{Credentials, Network};
use chancery_admin_client::paint::Paint;
use chancery_admin_client::session::{Common, Format, Session};
use chancery_admin_client::target::{
    CONTEXT_VARIABLE, Remote, SERVER_VARIABLE, Scope, Target, absolute, variable,
};
use chancery_admin_client::{input, output, text};
use clap::{Args, Subcommand};
use serde_json::json;

use crate::view::View;

/// The verbs of `context`.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Calls a cluster, and stores the addresses and keys of its servers under a name
    Add(Box<Add>),
    /// Adds a context for the cluster of each department of a parent
    AddDepartments(Box<departments::AddDepartments>),
    /// Makes a context the current one, which commands use by default
    #[command(after_help = "Example:\n  chancery context use prod")]
    Use(Named),
    /// Unsets the current context, so that commands use the admin socket again
    #[command(after_help = "Example:\n  chancery context unset")]
    Unset(Output),
    /// Lists the contexts
    #[command(
        after_help = "Examples:\n  chancery context list\n  chancery context list -output json"
    )]
    List(Output),
    /// Shows a context
    #[command(after_help = "Example:\n  chancery context show prod")]
    Show(Named),
    /// Deletes a context and the key of its sign-in
    #[command(after_help = "Example:\n  chancery context delete prod")]
    Delete(Named),
}

/// `context add`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery context add prod -server chancery.example.org:8081 -trustBundle bundle.pem -use\n  \
    chancery context add prod -server 10.0.0.1:8081,10.0.0.2:8081 -workloadSocket /run/chancery-agent/public/api.sock\n\n\
    `chancery bundle show` on a server prints the trust bundle. It verifies only this first connection; later \
    commands verify the keys of the servers.")]
pub(crate) struct Add {
    /// Name of the context
    #[arg(value_name = "NAME")]
    name: String,
    /// Also makes it the current context
    #[arg(long = "use")]
    is_current: bool,
    /// Replaces a context with this name, and deletes the key of its sign-in
    #[arg(long)]
    force: bool,
    /// PEM file with the CA certificates of the identity provider, for `chancery login`
    #[arg(long = "providerCAFile", value_name = "FILE")]
    provider_ca_file: Option<PathBuf>,
    #[command(flatten)]
    common: Common,
}

/// A verb about one context.
#[derive(Debug, Args)]
pub(crate) struct Named {
    /// Name of the context
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    format: Output,
}

/// The flag of verbs that call no server.
#[derive(Debug, Args)]
pub(crate) struct Output {
    /// Output format
    #[arg(long, value_enum, ignore_case = true, default_value_t = Format::Pretty)]
    output: Format,
}

impl Verb {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        let contexts = Contexts::of(host)?;
        let (format, text) = match self {
            Self::Add(verb) => (verb.common.output, verb.add(&contexts, host)?),
            Self::AddDepartments(verb) => (verb.common.output, verb.add(&contexts, host)?),
            Self::Use(Named { name, format }) => {
                contexts.named(&name)?.load()?;
                make_current(&contexts, &name, host)?;
                (
                    format.output,
                    format!("Commands now use the context {name}.\n"),
                )
            }
            Self::Unset(format) => {
                contexts.set_current(None)?;
                (
                    format.output,
                    "Commands now use the admin socket.\n".to_owned(),
                )
            }
            Self::List(format) => (
                format.output,
                page(&contexts, contexts.all(), View::List, host)?,
            ),
            Self::Show(Named { name, format }) => {
                let files = contexts.named(&name)?;
                files.load()?;
                let text = match format.output {
                    Format::Json => list_json(&contexts, &[files])?,
                    Format::Pretty | Format::Table => {
                        page(&contexts, vec![files], View::Show(&name), host)?
                    }
                };
                return host.out(&text);
            }
            Self::Delete(Named { name, format }) => {
                contexts.named(&name)?.delete()?;
                (format.output, format!("Deleted the context {name}.\n"))
            }
        };
        let text = match format {
            Format::Pretty | Format::Table => text,
            Format::Json => list_json(&contexts, &contexts.all())?,
        };
        host.out(&text)
    }
}

impl Add {
    fn add(&self, contexts: &Contexts, host: &mut Host<'_>) -> Result<String, CliError> {
        let name = &self.name;
        let files = contexts.named(name)?;
        if files.exists() && !self.force {
            return Err(CliError::Message(format!(
                "the context {name} exists; choose another name, or replace it with -force"
            )));
        }
        let mut context = self.common.target.new_context(host)?;
        context.provider_ca_file = self.provider_ca_file.as_deref().map(absolute);
        let credentials = Credentials::of(&context, None);
        let network = Network::new(context, credentials, Scope::Cluster, false);
        let target = Target::Remote(Remote {
            network: network.clone(),
            files: None,
        });
        let context = Session::run_at(target, self.common.output, host, async |_| {
            network.discovered_context().await
        })?;

        files.delete_key()?;
        files.save(&context)?;
        let mut page = match context.nodes.len() {
            0 => format!(
                "Added the context {name}. The server reports no node keys, so the trust bundle verifies it.\n"
            ),
            nodes => format!(
                "Added the context {name} with {}.\n",
                text::count(nodes, "node", "nodes")
            ),
        };
        if self.is_current {
            make_current(contexts, name, host)?;
        }
        page += &match contexts.current()?.as_ref() == Some(name) {
            true => "Commands now use it.\n".to_owned(),
            false => format!("To make it the default, run `chancery context use {name}`.\n"),
        };
        Ok(page)
    }
}

fn make_current(contexts: &Contexts, name: &str, host: &mut Host<'_>) -> Result<(), CliError> {
    contexts.set_current(Some(name))?;
    let is_set = |name: &&str| variable(host, name).is_some();
    let overriding = [SOCKET_VARIABLE, SERVER_VARIABLE, CONTEXT_VARIABLE]
        .into_iter()
        .find(is_set);
    let warning = overriding
        .map(|name| format!("{name} is set, and takes precedence over the current context"));
    input::warn(warning.as_slice(), host)
}

fn page(
    contexts: &Contexts,
    listed: Vec<ContextFiles>,
    view: View<'_>,
    host: &mut Host<'_>,
) -> Result<String, CliError> {
    let current = contexts.current()?;
    let mut rows = Vec::new();
    for files in listed {
        match files.load() {
            Ok(context) => rows.push(vec![
                if current.as_ref() == Some(&files.name) {
                    "*"
                } else {
                    ""
                }
                .to_owned(),
                files.name.clone(),
                context
                    .trust_domain
                    .clone()
                    .unwrap_or_else(|| "-".to_owned()),
                context.servers.join(","),
                context.nodes.len().to_string(),
                credentials(&context, &files).to_owned(),
            ]),
            Err(error) => input::warn(&[error.with_causes()], host)?,
        }
    }
    if rows.is_empty() {
        return Ok("There are no contexts; commands use the admin socket.\n".to_owned());
    }
    let headings = [
        "CURRENT",
        "NAME",
        "TRUST DOMAIN",
        "SERVERS",
        "NODES",
        "CREDENTIALS",
    ];
    Ok(view.text(&headings, rows, Paint::of(host)))
}

fn list_json(contexts: &Contexts, listed: &[ContextFiles]) -> Result<String, CliError> {
    let item = |files: &ContextFiles| {
        let context = files.load().ok()?;
        let mut item = serde_json::to_value(&context).ok()?;
        item["name"] = json!(files.name);
        item["credentials"] = json!(credentials(&context, files));
        Some(item)
    };
    let items: Vec<_> = listed.iter().filter_map(item).collect();
    output::value_json(&json!({ "current": contexts.current()?, "contexts": items }))
}

fn credentials(context: &Context, files: &ContextFiles) -> &'static str {
    match (&context.workload_socket, files.has_key()) {
        (Some(_), _) => "svid",
        (None, true) => "sign-in",
        (None, false) => "none",
    }
}
