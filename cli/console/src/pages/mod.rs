//! The pages, and who may see them.

mod agents;
mod audit;
mod authorities;
mod cluster;
mod departments;
mod estate;
mod event;
mod federation;
mod health;
mod identities;
mod locks;
mod swarms;
mod upkeep;

use maud::Html;

use crate::context::{Caller, Context, Problem};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Page {
    Estate,
    Cluster,
    Authorities,
    Identities,
    Identity,
    Agents,
    Agent,
    Locks,
    Departments,
    Department,
    Swarms,
    Swarm,
    Federation,
    Audit,
    Trace,
}

/// What a page puts into the layout.
pub(crate) struct Content {
    /// Without one, the title of its section.
    pub(crate) heading: Option<String>,
    /// One line below the heading.
    pub(crate) summary: String,
    pub(crate) body: Html,
    /// Commands that print the same.
    pub(crate) commands: Vec<String>,
}

pub(crate) async fn render(page: Page, context: &Context<'_>) -> Result<Content, Problem> {
    // The estate shows the other clusters also if this one fails.
    let caller = match page {
        Page::Estate => Caller::default(),
        _ => context.caller().await?,
    };
    if let Some(refusal) = page.refusal(&caller) {
        return Err(Problem::Forbidden(refusal.to_owned()));
    }
    match page {
        Page::Estate => Ok(estate::tree(context).await),
        Page::Cluster => cluster::nodes(context).await,
        Page::Authorities => authorities::timelines(context).await,
        Page::Identities => identities::list(context).await,
        Page::Identity => identities::one(context, &caller).await,
        Page::Agents => agents::list(context).await,
        Page::Agent => agents::one(context).await,
        Page::Locks => locks::list(context).await,
        Page::Departments => departments::list(context).await,
        Page::Department => departments::one(context).await,
        Page::Swarms => swarms::list(context).await,
        Page::Swarm => swarms::one(context).await,
        Page::Federation => federation::list(context).await,
        Page::Audit => Ok(audit::search(context, &caller).await),
        Page::Trace => Ok(audit::trace(context).await),
    }
}

impl Page {
    /// Those in the navigation.
    pub(crate) const SECTIONS: [Self; 10] = [
        Self::Estate,
        Self::Cluster,
        Self::Authorities,
        Self::Identities,
        Self::Agents,
        Self::Locks,
        Self::Departments,
        Self::Swarms,
        Self::Federation,
        Self::Audit,
    ];
    const DETAILS: [Self; 5] = [
        Self::Identity,
        Self::Agent,
        Self::Department,
        Self::Swarm,
        Self::Trace,
    ];

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::SECTIONS
            .into_iter()
            .chain(Self::DETAILS)
            .find(|page| page.name() == name)
    }

    /// Its part of an address: the name of the variant, which stays when a title changes.
    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Estate => "Overview",
            Self::Cluster => "Cluster",
            Self::Authorities => "Authorities",
            Self::Identities => "Identities",
            Self::Identity => "Identity",
            Self::Agents => "Hosts",
            Self::Agent => "Host",
            Self::Locks => "Locks",
            Self::Departments => "Departments",
            Self::Department => "Department",
            Self::Swarms => "Swarms",
            Self::Swarm => "Swarm",
            Self::Federation => "Federation",
            Self::Audit => "Audit",
            Self::Trace => "Trace",
        }
    }

    pub(crate) fn section(self) -> Self {
        match self {
            Self::Identity => Self::Identities,
            Self::Agent => Self::Agents,
            Self::Department => Self::Departments,
            Self::Swarm => Self::Swarms,
            Self::Trace => Self::Audit,
            section => section,
        }
    }

    /// The shortest time between updates.
    pub(crate) fn period_ms(self) -> u32 {
        match self {
            Self::Estate | Self::Cluster => 1_000,
            Self::Trace => 60_000,
            _ => 3_000,
        }
    }

    /// Why the server would refuse the page's calls.
    pub(crate) fn refusal(self, caller: &Caller) -> Option<&'static str> {
        match self.section() {
            Self::Cluster | Self::Authorities | Self::Federation if !caller.views_all => Some(
                "This page needs a role in all departments. `chancery whoami` shows your roles.",
            ),
            Self::Audit if !caller.audits_some => Some(
                "This page needs the role auditor or a higher one. `chancery whoami` shows your roles.",
            ),
            _ => None,
        }
    }
}
