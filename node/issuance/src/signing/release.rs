//! The last step of signing: record the holder, write the audit events, check again.

use chancery_audit::LogName;
use chancery_identity::id::SpiffeId;
use chancery_raft_store::Directory;
use chancery_raft_store::directory::Authorization;
use chancery_raft_store::model;
use chancery_raft_store::standing::{self, Issuable};
use futures::future::BoxFuture;
use tonic::Status;

use super::{Basis, Credential, Job, Sealed, Signed, Signing, events};
use crate::authority::{IssueFailed, SignedToken, X509Svid};

/// A command that records a certificate. `apply` checks that the caller may have it.
type Write<'a> = BoxFuture<'a, Result<(), Status>>;

/// Who receives the credentials of a call.
pub enum Holder<'a> {
    /// This agent, for its workloads.
    Workloads(&'a SpiffeId),
    /// The holder of the SPIFFE ID with this path, or of one below it.
    Minted(&'a str),
    /// A job of a platform, for the SPIFFE ID with this path.
    Job(&'a Job, &'a str),
    /// A proxy or the control plane of an Istio mesh.
    Mesh {
        /// The mesh's path in the ledger.
        holder_path: &'a str,
        /// Path of the certificate's SPIFFE ID.
        path: &'a str,
        /// The caller, if it is a proxy.
        pod: Option<ProxyPod<'a>>,
    },
    /// An agent itself.
    Agent(Write<'a>),
    /// A downstream server.
    Downstream(Write<'a>),
}

/// What the audit log says about the pod of a proxy, besides its name.
#[derive(Clone, Copy)]
pub struct ProxyPod<'a> {
    /// Its UID.
    pub uid: &'a str,
    /// The Kubernetes node that runs it.
    pub node_name: &'a str,
}

/// Credentials that may be returned.
#[must_use]
pub struct Released {
    /// By the index of the ticket. `None` if the entry changed, or if it was taken.
    credentials: Vec<Option<(Signed, Approval)>>,
}

/// Why a credential may leave the node, by the state after it was signed.
#[derive(Clone, Copy)]
enum Approval {
    Standing(#[expect(dead_code, reason = "it is a proof")] Issuable),
    /// `apply` has accepted the command that records it.
    Applied,
}

impl Signing<'_> {
    /// Releases the credentials.
    ///
    /// # Errors
    /// The holder or the events could not be recorded, or this node must not issue any more.
    pub async fn finish(self, holder: Holder<'_>) -> Result<Released, Status> {
        self.finish_if(holder, || Ok(())).await
    }

    /// The same with one more check, which runs after all waiting.
    ///
    /// # Errors
    /// Also that of `check`.
    pub async fn finish_if(
        mut self,
        holder: Holder<'_>,
        check: impl FnOnce() -> Result<(), Status>,
    ) -> Result<Released, Status> {
        let (signer, signed) = (self.signer, std::mem::take(&mut *self.signed()));
        let is_command = matches!(holder, Holder::Agent(_) | Holder::Downstream(_));
        let agent = match holder {
            Holder::Workloads(agent) => Some(agent),
            _ => None,
        };

        let (minted, job, pod) = match holder {
            Holder::Minted(path) => (Some(path), None, None),
            Holder::Job(job, path) => (Some(path), Some(job), None),
            Holder::Mesh { path, pod, .. } => (Some(path), None, pod),
            _ => (None, None, None),
        };
        self.record(holder, &signed).await?;
        if !signed.is_empty() {
            let events = events::issued(self.actor, job, pod, &signed);
            let are_own = is_command || are_of_downstream_servers(&signer.state.local(), &signed);
            match are_own {
                true => {
                    signer
                        .audit
                        .write_if_possible(LogName::Issuance, events)
                        .await
                }
                false => {
                    let written = signer.audit.write(LogName::Issuance, events).await;
                    written.map_err(|status| signer.without_events(&status))?;
                }
            }
        }
        // A command that was just applied shows that the state is fresh.
        let is_fresh = if is_command {
            Ok(())
        } else {
            signer.state.ensure_still_fresh()
        };
        // The ID may have been locked meanwhile, or its department suspended.
        let approve_call = |()| match minted {
            Some(path) => standing::may_issue(&signer.state.local(), path, &[])
                .map(|issuable| Some(Approval::Standing(issuable)))
                .map_err(|breach| Status::from(IssueFailed::Department(breach))),
            None => Ok(is_command.then_some(Approval::Applied)),
        };
        let of_call = is_fresh
            .and_then(approve_call)
            .and_then(|approval| check().map(|()| approval))
            .inspect_err(|status| self.withhold(&signed, status))?;

        let mut credentials = Vec::with_capacity(signed.len());
        let mut changed = Vec::new();
        let of_workloads = agent.map(|agent| (signer.state.local(), agent));
        let mut authorization = of_workloads
            .as_ref()
            .map(|(directory, agent)| directory.authorization(agent.path()));
        for one in signed {
            let approval = match &mut authorization {
                Some(authorization) => approve_workload(authorization, &one.basis),
                None => of_call,
            };
            if let Some(approval) = approval {
                credentials.push(Some((one, approval)));
            } else {
                credentials.push(None);
                changed.push(one);
            }
        }
        drop(authorization);
        drop(of_workloads);
        self.withhold(&changed, &changed_while_signing());
        if let Some(call) = self.call.take() {
            let returned = || credentials.iter().flatten().map(|(signed, _)| signed);
            let certificates: Vec<_> = returned().filter_map(Signed::certificate).collect();
            let tokens: Vec<_> = returned().filter_map(Signed::token).collect();
            let own = returned().find(|signed| matches!(signed.basis, Basis::Agent(_)));
            match (agent, own.and_then(Signed::certificate)) {
                (Some(agent), _) => signer.ledger.returned(call, agent, &certificates, &tokens),
                (None, Some(svid)) => signer.ledger.returned_agent_svid(call, svid),
                (None, None) => {}
            }
        }
        Ok(Released { credentials })
    }

    async fn record(&self, holder: Holder<'_>, signed: &[Signed]) -> Result<(), Status> {
        let (state, ledger) = (&self.signer.state, &self.signer.ledger);
        let certificates: Vec<_> = signed.iter().filter_map(Signed::certificate).collect();
        let tokens: Vec<_> = signed.iter().filter_map(Signed::token).collect();
        // The row of a platform or a mesh counts it as a holder, also after a restart. Locks and rekeys read the
        // lifetimes of all workloads from the row of the agents.
        let (certificates, tokens) = (&certificates[..], &tokens[..]);
        let record_both = |own| {
            let rows = [own, model::Holder::AGENTS];
            let [own, all] = rows.map(|row| ledger.record_minted(row, certificates, tokens));
            futures::future::try_join(own, all)
        };
        match holder {
            Holder::Workloads(_) => ledger.record_workloads(certificates, tokens).await,
            Holder::Minted(path) => ledger.record_minted(path, certificates, tokens).await,
            Holder::Job(job, _) => record_both(job.platform_path.as_str()).await.map(drop),
            Holder::Mesh { holder_path, .. } => record_both(holder_path).await.map(drop),
            // The command cannot be taken back, so the check comes before it.
            Holder::Agent(write) => {
                state.ensure_still_fresh()?;
                ledger.record_agent_svids(certificates, write).await
            }
            Holder::Downstream(write) => {
                state.ensure_still_fresh()?;
                write.await
            }
        }
    }

    /// Records that credentials which have events are not returned after all.
    fn withhold(&self, signed: &[Signed], why: &Status) {
        if !signed.is_empty() {
            let events = events::withheld(signed, why.message());
            self.signer.audit.send(LogName::Issuance, events);
        }
    }
}

impl Released {
    /// The certificate of a ticket.
    ///
    /// # Errors
    /// UNAVAILABLE if its entry or its agent changed while it was signed.
    pub fn certificate(&mut self, sealed: Sealed<X509Svid>) -> Result<X509Svid, Status> {
        match self.take(sealed.index) {
            Some(Credential::Certificate(svid)) => Ok(svid),
            _ => Err(changed_while_signing()),
        }
    }

    /// The token of a ticket.
    ///
    /// # Errors
    /// As [`Released::certificate`].
    pub fn token(&mut self, sealed: Sealed<SignedToken>) -> Result<SignedToken, Status> {
        match self.take(sealed.index) {
            Some(Credential::Token(token)) => Ok(token),
            _ => Err(changed_while_signing()),
        }
    }

    fn take(&mut self, index: usize) -> Option<Credential> {
        let (signed, _) = self.credentials.get_mut(index)?.take()?;
        Some(signed.credential)
    }
}

/// Whether these are only X.509-SVIDs with which the servers of downstream clusters call this one.
fn are_of_downstream_servers(directory: &Directory, signed: &[Signed]) -> bool {
    signed.iter().all(|one| {
        one.certificate().is_some()
            && matches!(&one.basis, Basis::Entry(entry) if directory.is_attached_server(entry))
    })
}

/// `None` if the agent, the entry or its department changed while the SVID was signed.
fn approve_workload(authorization: &mut Authorization<'_>, basis: &Basis) -> Option<Approval> {
    let Basis::Entry(entry) = basis else {
        return None;
    };
    standing::may_issue_to_agent(authorization, entry).map(Approval::Standing)
}

/// No typed reason, on which an agent would drop its identity: that needs a barrier.
fn changed_while_signing() -> Status {
    Status::unavailable("the agent or the entry changed while the SVID was being signed; try again")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use chancery_raft_store::model::{Agent, Entry};
    use chancery_raft_store::view::Table;
    use prost::Message as _;

    use super::*;

    #[test]
    fn approve_workload_agent_or_entry_gone_is_refused() {
        let agent = SpiffeId::parse("spiffe://example.org/spire/agent/a").unwrap();
        let mine = Arc::new(Entry {
            id: "mine".into(),
            spiffe_path: "/mine".into(),
            parent_path: agent.path().into(),
            ..Entry::default()
        });
        let check = |serial: Option<&str>, entry: Option<&Entry>| {
            let record = serial.map(|serial| Agent {
                path: agent.path().into(),
                serial: serial.into(),
                ..Agent::default()
            });
            let mut directory = Directory::default();
            for (key, row) in [
                (
                    Table::Agents.key(agent.path().as_bytes()),
                    record.map(|r| r.encode_to_vec()),
                ),
                (Table::Entries.key(b"mine"), entry.map(Entry::encode_to_vec)),
            ] {
                directory.absorb_row(&key, row.as_deref()).unwrap();
            }
            let mut authorization = directory.authorization(agent.path());
            approve_workload(&mut authorization, &Basis::Entry(Arc::clone(&mine))).is_some()
        };
        assert!(check(Some("1"), Some(&mine)));
        let other = Entry {
            spiffe_path: "/other".into(),
            ..(*mine).clone()
        };
        // Banned, evicted, deleted, replaced.
        assert!(!check(Some(""), Some(&mine)) && !check(None, Some(&mine)));
        assert!(!check(Some("1"), None) && !check(Some("1"), Some(&other)));
        // No typed reason without a barrier.
        assert!(changed_while_signing().details().is_empty());
    }
}
