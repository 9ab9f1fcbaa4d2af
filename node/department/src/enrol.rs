//! Creates the file and the command of an enrolment.

use chancery_api::chancery::department::v1 as api;
use chancery_base::environment::uuid_v4;
use chancery_identity::bundle::Bundle;
use chancery_issuance::upstream::parent::Enrolment;
use chancery_raft_store::Directory;
use chancery_raft_store::apply::hidden_token;
use chancery_raft_store::command::EnrolDepartment;
use chancery_raft_store::model::{Agent, Department, Entry, Selector};

use crate::returns::{WINDOW_DEFAULT, check_window};

const NODES_DEFAULT: u32 = 3;
const TTL_DEFAULT: i32 = 86_400;
const TTL_MAX: i32 = 30 * 86_400;

/// The file for the department, and the command that makes its token work. `bundle` is this cluster's.
///
/// # Errors
/// What is wrong with the request.
pub fn prepare(
    directory: &Directory,
    bundle: &Bundle,
    department: &Department,
    request: &api::EnrolDepartmentRequest,
    secret: &[u8],
) -> Result<(Enrolment, EnrolDepartment), String> {
    let ttl = match request.ttl {
        0 => TTL_DEFAULT,
        ttl @ 1..=TTL_MAX => ttl,
        _ => return Err(format!("ttl must be 1 to {TTL_MAX} s")),
    };
    let mut servers = request.servers.clone();
    if servers.is_empty() {
        let addresses = directory.members().map(|member| member.api_address.clone());
        servers.extend(
            addresses
                .filter(|a| !a.is_empty())
                .take(Enrolment::SERVERS_MAX),
        );
    }
    let parent_trust_domain = directory.cluster().trust_domain.clone();
    let enrolment = Enrolment {
        department: department.name.clone(),
        prefix: match department.is_isolated() {
            true => String::new(),
            false => department.prefix.clone(),
        },
        trust_domain: match department.is_isolated() {
            true => department.trust_domain.clone(),
            false => parent_trust_domain.clone(),
        },
        parent_trust_domain,
        servers,
        trust_bundle: bundle.to_pem(),
        token: hex::encode(secret),
        members: Vec::new(),
        nodes: if request.nodes == 0 {
            NODES_DEFAULT
        } else {
            request.nodes
        },
    };
    // The department's nodes must be able to read it.
    Enrolment::parse(enrolment.to_json().as_bytes())?;
    let entry = |number| Entry {
        id: uuid_v4().into(),
        spiffe_path: department.server_path().into(),
        parent_path: format!(
            "{}{}",
            Agent::JOIN_TOKEN_PATH,
            hidden_token(&enrolment.join_token(number))
        )
        .into(),
        selectors: vec![Selector {
            kind: "chancery".to_owned(),
            value: "node".to_owned(),
        }]
        .into(),
        downstream: true,
        ..Entry::default()
    };
    let command = EnrolDepartment {
        replaces: request.replaces,
        name: department.name.clone(),
        entries: (0..enrolment.nodes).map(entry).collect(),
        ttl,
        return_within: Some(check_window(
            request.return_within.unwrap_or(WINDOW_DEFAULT),
        )?),
    };
    Ok((enrolment, command))
}
