//! Decides by which roots this node verifies the parent's servers.
//!
//! The node trusts the last roots that the parent has sent, to the node itself or to its cluster's leader. The roots
//! of the configured file count once: a file that nobody has updated may have a root whose key was stolen.

use chancery_client::used::{Used, merged, shares_root};
use chancery_transport::roots_file::read_roots;
use zeroize::Zeroizing;

use super::{Direct, Enrolment, identity, tls, unusable};
use crate::upstream::{Proof, UpstreamError};

/// What the configured file has.
pub(super) struct Configured {
    /// DER.
    pub(super) roots: Vec<Vec<u8>>,
    /// That of an enrolment. A new enrolment counts even if an earlier one had the same roots.
    token: Option<Zeroizing<String>>,
}

impl Configured {
    fn note(&self, used: &Used) {
        used.note_bundle(&self.roots);
        if let Some(token) = &self.token {
            used.note_token(token);
        }
    }
}

impl Direct {
    pub(super) fn read_configured(&self) -> Result<Configured, UpstreamError> {
        let path = &self.trust_bundle;
        if matches!(self.proof, Proof::Enrolment(_)) {
            let enrolment = Enrolment::read(path).map_err(unusable)?;
            return Ok(Configured {
                roots: enrolment.roots().map_err(unusable)?,
                token: Some(Zeroizing::new(enrolment.token)),
            });
        }
        let roots = read_roots(path).map_err(|why| {
            unusable(format!(
                "the parent's trust bundle {}: {why}; `chancery bundle show` there prints it",
                path.display()
            ))
        })?;
        Ok(Configured {
            roots: roots.iter().map(|root| root.der().to_vec()).collect(),
            token: None,
        })
    }

    /// The roots to try if no server is trusted; `None` unless the file is new.
    pub(super) fn new_configured_roots(&self) -> Result<Option<Vec<Vec<u8>>>, UpstreamError> {
        let Some(known) = &self.roots else {
            return Ok(None);
        };
        let Configured { roots, token } = self.read_configured()?;
        let file = Some(self.trust_bundle.as_path());
        let is_unused = self.last_state().is_none() && !self.used.has_bundle();
        let is_new = is_unused
            || self.used.is_new_bundle(&roots, file)
            || token.is_some_and(|token| self.used.is_new_token(&token, file));
        Ok(merged(roots, known).filter(|_| is_new))
    }

    /// Marks the file as used, now that a server has sent the `current` roots. A new file without any of them may
    /// be meant for a parent that is about to be set up again, so it stays new.
    pub(super) fn note_configured(&self, current: &[Vec<u8>]) {
        if let Ok(configured) = self.read_configured()
            && (shares_root(&configured.roots, current) || !self.used.has_bundle())
        {
            configured.note(&self.used);
        }
    }

    /// Takes over each change of the roots that the cluster has recorded. So a new node, or one that was off, never
    /// relies on a root that the others have dropped.
    pub(super) fn follow_recorded_roots(&mut self) -> Result<(), UpstreamError> {
        let local = (self.local_cluster)();
        let recorded = local.parent_roots;
        if !local.has_caught_up || recorded.is_empty() {
            return Ok(());
        }
        if self.roots.is_none() {
            // A node with its own join token or certificate got its file for this attestation.
            if matches!(self.proof, Proof::Enrolment(_)) {
                if !local.is_restored_here {
                    self.read_configured()?.note(&self.used);
                }
                self.roots = Some(recorded.clone());
            }
        } else if self.used.has_recorded_changed(&recorded) {
            // Unchanged roots may be older than those that this node has received itself.
            self.adopt_roots(recorded.clone())?;
        }
        self.used.note_recorded(&recorded);
        Ok(())
    }

    /// Trusts only these roots from now on.
    pub(super) fn adopt_roots(&mut self, roots: Vec<Vec<u8>>) -> Result<(), UpstreamError> {
        if self.roots.replace(roots.clone()).as_ref() == Some(&roots) {
            return Ok(());
        }
        for state in self.agent.iter_mut().chain(&mut self.expired) {
            state.roots.clone_from(&roots);
        }
        let trust = self.keeper.trust(roots);
        let as_agent = (&self.servers, self.agent.as_ref().map(|agent| &agent.svid));
        for (servers, svid) in [as_agent, (&self.keeper.servers, self.svid.as_ref())] {
            if let Some(svid) = svid {
                servers.trust(trust.clone(), &identity(svid)).map_err(tls)?;
            }
        }
        self.save();
        Ok(())
    }
}
