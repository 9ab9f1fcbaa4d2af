//! Hosts with either agent, and what their workloads trust and hold.

use std::collections::{BTreeMap, BTreeSet};

use chancery_raft_store::command::{
    ActivateAgents, Activation, AttestAgent, Command, RenewAgent, SetAgentVersion,
};
use chancery_raft_store::model::AuthorityKind;

use crate::site::{Site, Svid};

pub(crate) const RENEW_AGENT: &str = "/spire.api.server.agent.v1.Agent/RenewAgent";
pub(crate) const SVID_TTL: i64 = 3_600;
pub(crate) const TOKEN_TTL: i64 = 300;

/// A way in which an agent reports less than its workloads hold.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum AgentFault {
    OmitsWhatLooksExpired,
    ForgetsAtRestart,
}

/// An SVID or a token that is in use.
#[derive(Clone, Debug)]
pub(crate) struct Credential {
    pub(crate) authority: String,
    /// What a verifier needs: the root, or the token's key.
    pub(crate) key: String,
    pub(crate) until: i64,
}

impl Credential {
    pub(crate) fn new(site: &Site, kind: AuthorityKind, ttl: i64) -> Option<Self> {
        let active = site.active(kind)?;
        Some(Self {
            authority: active.id.clone(),
            key: Site::root_of(active).clone(),
            until: site.now + ttl,
        })
    }
}

pub(crate) struct Host {
    pub(crate) path: String,
    /// SPIRE's agent does not report what it holds.
    pub(crate) is_spire: bool,
    /// It finds a server SVID that was kept for returns. A department's hosts depend on that: the parent does not wait for them while they are offline.
    returns: bool,
    pub(crate) is_online: bool,
    /// It runs, but it and the servers do not accept each other.
    pub(crate) is_locked_out: bool,
    /// Until then its clock is so far ahead that its SVIDs look expired, and it accepts no new one for its workload.
    pub(crate) clock_ahead_until: i64,
    /// The agent has restarted since its workload got its SVID.
    pub(crate) has_restarted: bool,
    /// Until then it does not process what it receives.
    pub(crate) busy_until: i64,
    pub(crate) bundle: BTreeSet<String>,
    pub(crate) svid: Svid,
    svid_until: i64,
    pub(crate) workload: Option<Credential>,
    pub(crate) token: Option<Credential>,
    /// By authority: until when what was signed for it is valid. The servers know that.
    pub(crate) signed: BTreeMap<String, i64>,
    /// The authorities in the last report on its stream.
    pub(crate) report: Option<BTreeSet<String>>,
}

impl Host {
    pub(crate) fn attest(site: &mut Site, name: &str, version: &str) -> Self {
        let path = format!("/spire/agent/{name}");
        let svid = site.sign(site.active(AuthorityKind::X509).unwrap(), &path, 1);
        let svid_until = site.now + SVID_TTL;
        let attest = AttestAgent {
            path: path.clone(),
            serial: "1".into(),
            expires_at: svid_until,
            return_key: svid.key(),
            ..AttestAgent::default()
        };
        site.write(Command::AttestAgent(attest)).unwrap();
        site.write(Command::SetAgentVersion(SetAgentVersion {
            path: path.clone(),
            version: version.into(),
        }))
        .unwrap();
        Self {
            path,
            is_spire: version.starts_with("1."),
            returns: site.name == "department",
            is_online: true,
            is_locked_out: false,
            clock_ahead_until: 0,
            has_restarted: false,
            busy_until: 0,
            bundle: site.bundle(),
            signed: BTreeMap::from([(svid.authority.clone(), svid_until)]),
            svid,
            svid_until,
            workload: None,
            token: None,
            report: None,
        }
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.is_online && !self.is_locked_out
    }

    /// Connects to a server, takes over the bundle, and renews its own SVID. Returns whether it is connected.
    pub(crate) fn connect(&mut self, site: &mut Site, node: u64) -> bool {
        self.report = None;
        let trusts_server = self.returns
            || site
                .served_root(node)
                .is_some_and(|root| self.bundle.contains(root));
        if !self.is_online
            || self.is_locked_out
            || site.ahead > 0
            || site.served_root(node).is_none()
        {
            return false;
        }
        if !trusts_server || !site.admits(RENEW_AGENT, &self.svid) {
            // Another server may still have an SVID that it accepts.
            self.is_locked_out = trusts_server
                || !site.running().iter().any(|id| {
                    site.served_root(*id)
                        .is_some_and(|r| self.bundle.contains(r))
                });
            return false;
        }
        let (agent, sequence) = (
            site.directory.agent(&self.path).unwrap().sequence,
            site.directory.cluster().bundle_sequence,
        );
        let contact = site
            .servers
            .get_mut(&node)
            .unwrap()
            .contacts
            .entry(agent)
            .or_default();
        contact.1 = site.now;
        if site.now < self.busy_until {
            return false;
        }
        contact.0 = sequence;
        self.bundle = site.bundle();
        if let Some(active) = site
            .active(AuthorityKind::X509)
            .filter(|_| is_due(site, &self.svid.authority, self.svid_until))
        {
            let serial = site.now.unsigned_abs();
            (self.svid, self.svid_until) =
                (site.sign(active, &self.path, serial), site.now + SVID_TTL);
            let (path, serial) = (self.path.clone(), serial.to_string());
            let renew = RenewAgent {
                path: path.clone(),
                serial: serial.clone(),
                expires_at: self.svid_until,
                return_key: self.svid.key(),
                ..RenewAgent::default()
            };
            site.write(Command::RenewAgent(renew)).unwrap();
            site.write(Command::ActivateAgents(ActivateAgents {
                activations: vec![Activation {
                    address: String::new(),
                    path,
                    serial,
                }],
            }))
            .unwrap();
            self.signed
                .insert(self.svid.authority.clone(), self.svid_until);
        }
        true
    }

    /// Also serves its workload, and reports.
    pub(crate) fn sync(&mut self, site: &mut Site, node: u64, fault: Option<AgentFault>) {
        if !self.connect(site, node) {
            return;
        }
        let is_ahead = site.now < self.clock_ahead_until;
        if !is_ahead
            && self
                .workload
                .as_ref()
                .is_none_or(|svid| self.has_restarted || is_due(site, &svid.authority, svid.until))
        {
            self.workload =
                Credential::new(site, AuthorityKind::X509, SVID_TTL).or(self.workload.take());
            self.has_restarted = false;
        }
        let is_old = |token: &Credential| {
            token.until - site.now < TOKEN_TTL / 2
                || site.authority(&token.authority).is_none_or(|a| a.tainted)
        };
        if self.token.as_ref().is_none_or(is_old) {
            self.token = Credential::new(site, AuthorityKind::Jwt, TOKEN_TTL);
        }
        for held in self.workload.iter().chain(&self.token) {
            self.signed.insert(
                held.authority.clone(),
                held.until
                    .max(self.signed.get(&held.authority).copied().unwrap_or(0)),
            );
        }
        let is_omitted = match fault {
            Some(AgentFault::OmitsWhatLooksExpired) => is_ahead,
            Some(AgentFault::ForgetsAtRestart) => self.has_restarted,
            None => false,
        };
        let held = self
            .workload
            .iter()
            .filter(|_| !is_omitted)
            .map(|svid| svid.authority.clone());
        self.report = (!self.is_spire).then(|| held.chain([self.svid.authority.clone()]).collect());
    }
}

pub(crate) fn is_due(site: &Site, authority: &str, until: i64) -> bool {
    until - site.now < SVID_TTL / 2 || site.authority(authority).is_none_or(|a| a.tainted)
}
