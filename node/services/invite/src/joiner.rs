//! What a joiner learns about itself before it uses its invitation.

use std::time::Duration;

use chancery_base::host_name;
use chancery_config::HostPort;
use chancery_identity::id::SpiffeId;
use chancery_raft_store::Directory;
use chancery_raft_store::model::{LockKind, NameClaim, NameHolders};
use tokio::net::TcpStream;

const CONNECT_LIMIT: Duration = Duration::from_secs(5);

/// Connects to the peer port of an invited server, and sends nothing.
pub(crate) async fn connect(address: &str) -> Result<(), String> {
    address
        .parse::<HostPort>()
        .map_err(|_| "it is not HOST:PORT")?;
    match tokio::time::timeout(CONNECT_LIMIT, TcpStream::connect(address)).await {
        Ok(connected) => connected.map(drop).map_err(|error| error.to_string()),
        Err(_) => Err("no answer".to_owned()),
    }
}

/// Whether an alias gives this agent the path `name`. `None` if the agent is unknown.
pub(crate) fn has_name(directory: &Directory, agent_id: &str, name: &str) -> Option<bool> {
    let id = SpiffeId::parse(agent_id).ok()?;
    directory.agent(id.path())?;
    Some(
        directory
            .entries_named(name)
            .any(|alias| alias.parent_path.as_bytes() == id.path().as_bytes()),
    )
}

/// The SPIFFE ID of the locked or banned host whose state the joiner has. A lock outlasts an eviction, and an agent
/// that has dropped its SVID is still known by its machine.
pub(crate) fn barred_host(
    directory: &Directory,
    holders: &NameHolders,
    claim: &NameClaim,
) -> Option<String> {
    let same_machine = holders
        .hosts
        .iter()
        .filter(|host| host.machine == claim.machine);
    let mut paths = same_machine
        .map(|host| &host.path)
        .chain([&claim.former_agent]);
    paths.find_map(|path| {
        let id = directory.spiffe_id(path);
        let is_locked = directory.locks().of(LockKind::Host, &id).next().is_some();
        (is_locked || directory.agent(path).is_some_and(|agent| agent.is_banned())).then_some(id)
    })
}

/// When the agent's current SVID expires; `None` if the agent cannot continue without a new token.
pub(crate) fn expires_at(
    directory: &Directory,
    agent_id: &str,
    return_within: u32,
    now: i64,
) -> Option<i64> {
    let agent = directory.agent(SpiffeId::parse(agent_id).ok()?.path())?;
    let may_return =
        agent.may_return(return_within, now) && !directory.cluster().are_returns_paused();
    (!agent.is_banned() && (now < agent.expires_at || may_return)).then_some(agent.expires_at)
}

/// The full name of a new host, unless another host of the group, or a locked one, has its suffix. The suffix
/// depends on the joiner's random bytes, so a joiner could search for that of another host.
pub(crate) fn unused_name(directory: &Directory, group: &str, agent_path: &str) -> Option<String> {
    let name = host_name::full(group, agent_path);
    let is_unused = directory
        .entries_named(group)
        .map(|alias| alias.parent_path.as_str())
        .chain(
            directory
                .locks()
                .after(&[])
                .map(|lock| lock.target.as_str()),
        )
        .all(|other| other.ends_with(agent_path) || !host_name::allows(&name, other));
    is_unused.then_some(name)
}

/// The cluster's ID, and its earlier ones.
pub(crate) fn cluster_ids(directory: &Directory) -> Vec<String> {
    directory.cluster().ids().cloned().collect()
}
