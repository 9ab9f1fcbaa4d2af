//! Finds what runs have created on the servers, by its marks.
//!
//! Promises: a path below `/load/` is no mark by itself, because users may have such paths too.

use std::collections::BTreeSet;

use chancery_admin_client::pages::Pages;
use chancery_api::chancery::invite::v1::ListInvitationsRequest;
use chancery_api::chancery::invite::v1::invitations_client::InvitationsClient;
use chancery_api::chancery::swarm::v1::swarms_client::SwarmsClient;
use chancery_api::chancery::swarm::v1::{ListSwarmsRequest, Template};
use chancery_api::spire::api::server::agent::v1::{ListAgentsRequest, agent_client::AgentClient};
use chancery_api::spire::api::server::entry::v1::{ListEntriesRequest, entry_client::EntryClient};
use chancery_api::spire::api::types::{Agent, Entry};
use tonic::{Code, Status};

use super::setup::within;
use super::{Cleanup, HOST_MARK, tokens};
use crate::target::Target;

const PAGE_SIZE: i32 = 500;

/// Returns what has the mark of any run, and the number of other entries and agents.
///
/// # Errors
/// A list cannot be read.
pub async fn find(target: &Target) -> Result<(Cleanup, usize), Status> {
    let admin = || target.admin(0).channel.clone();
    let found = Cleanup::default();
    let mut others = 0;
    let mut recorded = BTreeSet::new();
    each_page(async |page_token| {
        let request = ListEntriesRequest {
            page_size: PAGE_SIZE,
            page_token,
            ..Default::default()
        };
        let page = EntryClient::new(admin()).list_entries(request).await?;
        for entry in &page.get_ref().entries {
            if run_of_entry(entry).is_some() {
                found.track_entries([entry.id.clone()]);
                let selectors = entry.selectors.iter().cloned();
                recorded.extend(selectors.map(|s| (s.r#type, s.value)));
            } else {
                others += 1;
            }
        }
        Ok(page.into_inner().next_page_token)
    })
    .await?;
    each_page(async |page_token| {
        let request = ListAgentsRequest {
            page_size: PAGE_SIZE,
            page_token,
            ..Default::default()
        };
        let page = AgentClient::new(admin()).list_agents(request).await?;
        for agent in &page.get_ref().agents {
            match run_of_agent(agent).and(agent.id.clone()) {
                Some(id) => found.track_agent(id),
                None => others += 1,
            }
        }
        Ok(page.into_inner().next_page_token)
    })
    .await?;
    each_page(async |page_token| {
        let request = ListInvitationsRequest { page_token };
        let mut client = InvitationsClient::new(admin());
        let page = client.list_invitations(request).await?.into_inner();
        for token in page.invitations.iter().filter(|i| i.kind == "join-token") {
            if recorded.contains(&(tokens::SELECTOR.to_owned(), token.id.clone())) {
                found.track_token(token.id.clone());
            }
        }
        Ok(page.next_page_token)
    })
    .await?;
    each_page(async |_| {
        let mut client = SwarmsClient::new(admin());
        let page = client.list_swarms(ListSwarmsRequest {}).await?.into_inner();
        let templates = page.swarms.into_iter().filter_map(|swarm| swarm.template);
        for template in templates.filter(|template| run_of_swarm(template).is_some()) {
            found.track_swarm(template.name);
        }
        Ok(String::new())
    })
    .await?;
    Ok((found, others))
}

/// `read` takes the token of a page, and returns the next. SPIRE lacks some of the lists.
async fn each_page(
    mut read: impl AsyncFnMut(String) -> Result<String, Status>,
) -> Result<(), Status> {
    let mut pages = Pages::default();
    while let Some(token) = pages.token() {
        let advanced = match within(read(token)).await {
            Err(status) if status.code() == Code::Unimplemented => break,
            next => pages.advance(next?),
        };
        advanced.map_err(|error| Status::internal(error.to_string()))?;
    }
    Ok(())
}

fn run_of_entry(entry: &Entry) -> Option<&str> {
    let run = run_of_host(&entry.parent_id.as_ref()?.path, tokens::AGENT_PATH)?;
    let path = &entry.spiffe_id.as_ref()?.path;
    let user = format!("user:{}", path.strip_prefix(&format!("/load/{run}/"))?);
    entry
        .selectors
        .iter()
        .any(|s| s.value == user)
        .then_some(run)
}

fn run_of_agent(agent: &Agent) -> Option<&str> {
    let mut selectors = agent.selectors.iter();
    match agent.attestation_type.as_str() {
        "join_token" => run_of_host(&agent.id.as_ref()?.path, tokens::AGENT_PATH),
        "x509pop" => selectors.find_map(|s| run_of_host(&s.value, "subject:cn:")),
        _ => None,
    }
}

fn run_of_swarm(swarm: &Template) -> Option<&str> {
    let run = swarm.name.strip_prefix("load-")?;
    let minter = format!("/load/{run}/minter");
    let has_minter = matches!(&swarm.minters[..], [only] if only.ends_with(&minter));
    (is_run(run) && has_minter && swarm.prefix == format!("/load/{run}/swarm")).then_some(run)
}

/// Reads a name from [`super::Names::host`] after `prefix`.
fn run_of_host<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    let rest = text.strip_prefix(prefix)?.strip_prefix(HOST_MARK)?;
    Some(rest.split_once('-')?.0).filter(|run| is_run(run))
}

fn is_run(text: &str) -> bool {
    text.len() == 8 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use chancery_api::spire::api::types::{Selector, Spiffeid};

    use super::*;

    const HOST: &str = "/spire/agent/join_token/chancery-load-0123abcd-x";

    fn id(path: &str) -> Spiffeid {
        Spiffeid {
            trust_domain: "example.org".into(),
            path: path.into(),
        }
    }

    fn selectors(value: &str) -> Vec<Selector> {
        vec![Selector {
            r#type: "any".into(),
            value: value.into(),
        }]
    }

    #[test]
    fn run_of_entry_needs_path_parent_and_selector() {
        for (path, parent, selector, is_marked) in [
            ("/load/0123abcd/a", HOST, "user:a", true),
            ("/load/0123abcd/a", HOST, "user:b", false),
            ("/load/0123abce/a", HOST, "user:a", false),
            ("/a", HOST, "user:a", false),
            (
                "/load/0123abcd/a",
                "/spire/agent/join_token/x",
                "user:a",
                false,
            ),
        ] {
            let entry = Entry {
                spiffe_id: Some(id(path)),
                parent_id: Some(id(parent)),
                selectors: selectors(selector),
                ..Entry::default()
            };
            assert_eq!(run_of_entry(&entry).is_some(), is_marked, "{entry:?}");
        }
    }

    #[test]
    fn run_of_agent_with_a_similar_name_is_none() {
        for (attestor, path, name, is_marked) in [
            ("join_token", HOST, "", true),
            ("k8s_psat", HOST, "chancery-load-0123abcd-1", false),
            ("x509pop", "/a", "chancery-load-0123abcd-1", true),
            ("x509pop", "/a", "chancery-load-balancer-1", false),
            ("x509pop", "/a", "chancery-load-01-1", false),
        ] {
            let agent = Agent {
                id: Some(id(path)),
                attestation_type: attestor.into(),
                selectors: selectors(&format!("subject:cn:{name}")),
                ..Agent::default()
            };
            assert_eq!(run_of_agent(&agent).is_some(), is_marked, "{agent:?}");
        }
    }

    #[test]
    fn run_of_swarm_needs_name_prefix_and_minter() {
        for (name, prefix, minter, is_marked) in [
            ("0123abcd", "0123abcd", "0123abcd", true),
            ("0123abcd", "other", "0123abcd", false),
            ("0123abcd", "0123abcd", "other", false),
            ("balancer", "balancer", "balancer", false),
        ] {
            let swarm = Template {
                name: format!("load-{name}"),
                prefix: format!("/load/{prefix}/swarm"),
                minters: vec![format!("spiffe://example.org/load/{minter}/minter")],
                ..Template::default()
            };
            assert_eq!(run_of_swarm(&swarm).is_some(), is_marked, "{swarm:?}");
        }
    }
}
