//! Reads what a request names.

use chancery_api::chancery::lock::v1 as api;
use chancery_department::sight::Sight;
use chancery_identity::id::SpiffeId;
use chancery_inspect::host_names;
use chancery_raft_store::Directory;
use chancery_raft_store::directory::{SERVER_PATH, proxies};
use chancery_raft_store::model::{Invited, Lock, LockKind};
use chancery_sign_in::Settings;
use tonic::Status;

use crate::{LocksService, host_not_found, not_own, similar};

const NAME_BYTES_MAX: usize = 256;

impl LocksService {
    /// The kind and the stored target of a request.
    pub(crate) fn target(
        &self,
        sight: &Sight,
        target: Option<&api::Target>,
    ) -> Result<(LockKind, String), Status> {
        let (kind, name) = target.map_or(("", ""), |t| (&t.kind, t.name.trim()));
        match kind {
            "host" => Ok((LockKind::Host, self.host(sight, name)?)),
            "id" => Ok((LockKind::Id, workload_id(name)?.to_string())),
            // The errors would show who is signed in.
            "person" if !sight.is_whole() => Err(not_own()),
            "person" => {
                let settings = self.verifier.settings();
                Ok((
                    LockKind::Person,
                    person(&self.state.local(), &settings, name)?,
                ))
            }
            _ => Err(Status::invalid_argument("kind must be host, id or person")),
        }
    }

    /// An ID whose holders this cluster, or one below it, can make renew.
    pub(crate) fn rekeyable(&self, sight: &Sight, text: &str) -> Result<SpiffeId, Status> {
        let id = workload_id(text.trim())?;
        if !id.is_member_of(&self.trust_domain) {
            return Err(Status::invalid_argument(format!(
                "{id} is of another trust domain; rekey it in the cluster that issues it, or lock it here"
            )));
        }
        if !sight.has_path(id.path()) {
            return Err(not_own());
        }
        match self.state.local().swarms().of_path(id.path()) {
            Some(swarm) => Err(Status::invalid_argument(format!(
                "{id} belongs to swarm {}, whose agents renew with their keys; use `chancery swarm revoke`",
                swarm.name
            ))),
            None => Ok(id),
        }
    }

    /// The SPIFFE ID of an agent. Only its lock still knows the name of an evicted one.
    fn host(&self, sight: &Sight, text: &str) -> Result<String, Status> {
        let now = self.state.own_clock();
        let directory = self.state.local();
        for find in [host_names::find, host_names::find_locked] {
            if let Some(path) = find(&directory, sight, text)? {
                return Ok(directory.spiffe_id(&path));
            }
        }
        if let Some((cluster, node)) = text.strip_prefix("k8s:").and_then(|n| n.split_once('/'))
            && sight.is_whole()
            && (directory.meshes(now)).any(|(name, _)| name == cluster)
        {
            let id = directory.spiffe_id(&proxies::node_path(cluster, node));
            return Err(host_not_found(&format!(
                ". If that node has no agent, stop its Istio proxies with `chancery lock -spiffeID {id}`"
            )));
        }
        let id = match text.starts_with("spiffe://") {
            true => SpiffeId::parse(text),
            false => SpiffeId::new(&self.trust_domain, &format!("/{text}")),
        };
        id.map(|id| id.to_string())
            .map_err(|_| host_not_found(&similar::hosts(&directory, sight, text)))
    }
}

/// The subject of sign-ins. A bare name is that of a user, or of an invited person whom the cluster knows.
pub fn person(directory: &Directory, settings: &Settings, text: &str) -> Result<String, Status> {
    let is_known = |subject: &str| {
        let mut sign_ins = directory.access().sign_ins_after(&[]);
        directory
            .locks()
            .of(LockKind::Person, subject)
            .next()
            .is_some()
            || sign_ins.any(|sign_in| sign_in.subject == subject)
    };
    let (invited, kind) = (format!("invited:{text}"), text.split(':').next());
    let subject = match kind {
        // Its provider may no longer be configured.
        _ if is_known(text) => Ok(text.to_owned()),
        Some("user" | "job") if text.contains(':') => chancery_sign_in::subject(settings, text),
        // The person may be invited later, or a restore may have removed the sign-in.
        Some("invited") if text.strip_prefix("invited:").is_some_and(is_name) => {
            Ok(text.to_owned())
        }
        Some("invited" | "group" | "spiffe") if text.contains(':') => Err(
            "it must be a user, a job or an invited person in `chancery signin list`".to_owned(),
        ),
        _ => match chancery_sign_in::subject(settings, &format!("user:{text}")) {
            Ok(user) if is_known(&invited) => {
                Err(format!("it is ambiguous; use {user} or {invited}"))
            }
            Err(_)
                if is_known(&invited)
                    || directory
                        .invitations()
                        .any(|one| one.kind() == Invited::Admin && one.name == text) =>
            {
                Ok(invited)
            }
            user => user,
        },
    };
    subject.map_err(|why| {
        let swarms = match directory.swarms().all().any(|swarm| swarm.users.is_some()) {
            true => "; for a user of AI agents, run `chancery swarm revoke -user NAME`",
            false => "",
        };
        Status::invalid_argument(format!(
            "invalid person: {why}{}{swarms}",
            similar::people(directory, text)
        ))
    })
}

fn is_name(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control)
}

/// The path of a lock's target, if that is a SPIFFE ID of this trust domain.
pub(crate) fn own_path<'a>(directory: &Directory, lock: &'a Lock) -> Option<&'a str> {
    path(&directory.cluster().trust_domain, &lock.target)
}

/// The path of a SPIFFE ID of this trust domain.
pub(crate) fn path<'a>(trust_domain: &str, id: &'a str) -> Option<&'a str> {
    let rest = id.strip_prefix("spiffe://")?.strip_prefix(trust_domain);
    rest.filter(|path| path.starts_with('/'))
}

fn workload_id(text: &str) -> Result<SpiffeId, Status> {
    let invalid = |why: &str| Status::invalid_argument(format!("invalid SPIFFE ID: {why}"));
    let id = SpiffeId::parse(text).map_err(|error| invalid(&error.to_string()))?;
    match id.path() {
        "" => Err(invalid("it has no path")),
        SERVER_PATH => Err(invalid(
            "the server's own ID is never locked; after a theft run `chancery rotate -compromised`",
        )),
        path if path.starts_with("/spire/agent/") => {
            Err(invalid("it is that of an agent; use `chancery lock -host`"))
        }
        _ => Ok(id),
    }
}
