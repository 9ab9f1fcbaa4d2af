//! A department's cluster, and its link to the parent.

use chancery_department::roots::newest_root;
use chancery_raft_store::command::{
    Command, CreateEntries, NoteChild, NoteDownstreamKey, RecordDownstreamCa, SyncUpstream,
};
use chancery_raft_store::model::{
    AuthorityKind, BundleAuthority, Child, DownstreamCa, Entry, Selector, TrustedRoots,
};

use crate::hosts::Host;
use crate::site::{DOMAIN, Site, Svid};
use crate::verifiers::{hosts, may_be_online};

pub(crate) const NEW_CA: &str = "/spire.api.server.svid.v1.SVID/NewDownstreamX509CA";
pub(crate) const SERVER_PATH: &str = "/department";
pub(crate) const ADMIN_PATH: &str = "/admin";
const ENTRY_ID: &str = "department";

pub(crate) struct Department {
    pub(crate) site: Site,
    pub(crate) hosts: Vec<Host>,
    /// Its server, as an agent of the parent.
    pub(crate) agent: Host,
    /// The SVID of its downstream entry.
    svid: Option<Svid>,
    /// The newest bundle of the parent that its running hosts have.
    confirmed: u64,
    /// It has the parent's present bundle.
    pub(crate) is_attached: bool,
}

pub(crate) fn create_entry(site: &mut Site, id: &str, path: &str, parent_path: &str) {
    let entry = Entry {
        id: id.into(),
        spiffe_path: path.into(),
        parent_path: parent_path.to_owned().into(),
        selectors: vec![Selector {
            kind: "unix".into(),
            value: "uid:0".into(),
        }]
        .into(),
        downstream: path == SERVER_PATH,
        admin: path == ADMIN_PATH,
        ..Entry::default()
    };
    site.write(Command::CreateEntries(CreateEntries {
        entries: vec![entry],
    }))
    .unwrap();
}

impl Department {
    pub(crate) fn new(parent: &mut Site) -> Self {
        let agent = Host::attest(parent, "department", "");
        create_entry(parent, ENTRY_ID, SERVER_PATH, &agent.path);
        let mut site = Site::new("department", 1);
        create_entry(&mut site, "admin", ADMIN_PATH, "/spire/agent/none");
        Self {
            site,
            hosts: Vec::new(),
            agent,
            svid: None,
            confirmed: 0,
            is_attached: false,
        }
    }

    /// Follows the parent, reports to it, and runs the department's servers.
    pub(crate) fn run(&mut self, parent: &mut Site, node: u64) {
        self.site.now = parent.now;
        self.is_attached = self.agent.connect(parent, node) && self.authenticate(parent);
        if self.is_attached {
            self.record_bundle(parent);
            self.report(parent);
        }
        let is_attached = self.is_attached;
        self.site.run_servers(Some(&mut |id| {
            let root = parent
                .active(AuthorityKind::X509)
                .filter(|_| is_attached)?
                .id
                .clone();
            let ca = DownstreamCa {
                caller_path: SERVER_PATH.into(),
                entry_id: ENTRY_ID.into(),
                authority_id: root.clone(),
                serial: id.into(),
                subject_key_id: id.into(),
                issued_at: parent.now,
                expires_at: parent.now + 365 * 86_400,
                cluster_id: "department".into(),
                released: false,
            };
            parent
                .write(Command::RecordDownstreamCa(RecordDownstreamCa {
                    ca: Some(ca),
                }))
                .ok()?;
            Some((parent.cas[&root].certified(DOMAIN), root))
        }));
    }

    /// After a refusal it requests another SVID as an agent.
    fn authenticate(&mut self, parent: &mut Site) -> bool {
        let is_usable = |svid: &Svid| {
            parent.admits(NEW_CA, svid)
                && parent
                    .authority(&svid.authority)
                    .is_some_and(|a| !a.tainted)
        };
        if !self.svid.as_ref().is_some_and(is_usable) {
            self.svid = parent
                .active(AuthorityKind::X509)
                .map(|active| parent.sign(active, SERVER_PATH, 1));
            if let Some(svid) = self
                .svid
                .as_ref()
                .filter(|_| parent.directory.signs_with_stolen_ca())
            {
                let note = NoteDownstreamKey {
                    agent_path: self.agent.path.clone(),
                    key_sha256: svid.key(),
                };
                parent.write(Command::NoteDownstreamKey(note)).unwrap();
            }
        }
        self.svid
            .as_ref()
            .is_some_and(|svid| parent.admits(NEW_CA, svid))
    }

    fn record_bundle(&mut self, parent: &Site) {
        let sequence = parent.directory.cluster().bundle_sequence;
        if self
            .site
            .directory
            .cluster()
            .upstream
            .is_some_and(|seen| seen.sequence == sequence)
        {
            return;
        }
        let own = parent
            .directory
            .all_authorities()
            .filter(|a| a.is_in_bundle())
            .map(|a| BundleAuthority {
                kind: a.kind,
                id: a.id.clone(),
                der: a.certificate.clone(),
                expires_at: a.expires_at,
                tainted: a.tainted,
                compromised: parent.directory.stolen_roots().any(|id| *id == a.id),
                upstream: true,
                ..BundleAuthority::default()
            });
        let published = parent
            .directory
            .federation()
            .authorities()
            .map(|key| BundleAuthority {
                upstream: true,
                ..(**key).clone()
            });
        let sync = SyncUpstream {
            authorities: own.chain(published).collect(),
            sequence,
            drops_roots_in_use: true,
            ..SyncUpstream::default()
        };
        self.site.write(Command::SyncUpstream(sync)).unwrap();
    }

    fn report(&mut self, parent: &mut Site) {
        let (own, facts) = (&self.site.directory, self.site.facts());
        let has_it = |agent: &std::sync::Arc<_>| {
            !may_be_online(&facts, agent)
                || facts.hosts.get(agent.sequence).bundle_sequence >= own.cluster().bundle_sequence
        };
        if hosts(own).all(has_it) {
            self.confirmed = own.cluster().upstream.unwrap().sequence;
        }
        let roots = Vec::from_iter(
            own.federation()
                .authorities_of(AuthorityKind::X509)
                .iter()
                .map(|root| root.id.clone()),
        );
        let trusted = roots
            .iter()
            .chain(own.roots_trusted_by_hosts(self.site.now))
            .cloned()
            .collect();
        let child = Child {
            path: SERVER_PATH.into(),
            cluster_id: "department".into(),
            entry_id: ENTRY_ID.into(),
            newest_root: newest_root(&parent.directory, &roots),
            trusted_roots: Some(TrustedRoots { ids: trusted }),
            bundle_sequence: Some(parent.directory.awaited_bundle_up_to(self.confirmed)),
            ..Child::default()
        };
        let is_recorded = |known: &Child| {
            Child {
                first_seen: 0,
                last_seen: 0,
                tainted_key_ids: Vec::new(),
                ..known.clone()
            } == child
        };
        if !parent
            .directory
            .child(SERVER_PATH, "department")
            .is_some_and(|known| is_recorded(known))
        {
            parent
                .write(Command::NoteChild(NoteChild {
                    child: Some(child),
                    ..NoteChild::default()
                }))
                .unwrap();
        }
    }
}
