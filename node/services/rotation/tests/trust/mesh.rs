//! The Istio proxies of one cluster. They receive the roots only with their certificates.

use std::collections::BTreeSet;
use std::time::Duration;

use chancery_api::chancery::cluster::v1::ClusterReport;
use chancery_issuance::authority::proxies::ProxyRoots;
use chancery_raft_store::command::{Command, HolderNote, NoteHolders};
use chancery_raft_store::model::AuthorityKind;

use crate::department::SERVER_PATH;
use crate::hosts::Credential;
use crate::site::{DOMAIN, START, Site};

pub(crate) const LIFETIME: u32 = 600;
/// The mesh in the ledger.
pub(crate) const MESH_PATH: &str = "/spire/istio/a/ttl/600";
/// The name of the department's proxies.
pub(crate) const PROXIES_BELOW: &str = "the department's proxies";

/// A way in which a cluster knows too little about its proxies.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum MeshFault {
    /// Neither the parent's configuration nor its ledger has them.
    Unrecorded,
    /// The department reports its roots before its proxies have them.
    ReportsEarly,
}

pub(crate) struct Proxy {
    /// Seconds after which it renews.
    renews_after: i64,
    renew_at: i64,
    pub(crate) bundle: BTreeSet<String>,
    pub(crate) svid: Option<Credential>,
}

pub(crate) struct Mesh {
    pub(crate) proxies: Vec<Proxy>,
    roots: ProxyRoots,
    fault: Option<MeshFault>,
    reported: Option<(u32, Vec<String>)>,
}

impl Mesh {
    /// One proxy renews at half of the lifetime, and one at the last moment.
    pub(crate) fn new(site: &mut Site, fault: Option<MeshFault>) -> Self {
        let lifetime = i64::from(LIFETIME);
        let proxy = |renews_after| Proxy {
            renews_after,
            renew_at: 0,
            bundle: BTreeSet::new(),
            svid: None,
        };
        let mut mesh = Self {
            proxies: vec![proxy(lifetime / 2), proxy(lifetime - 10)],
            roots: ProxyRoots::new(site.settings.proxy_seconds),
            fault,
            reported: None,
        };
        mesh.renew(site);
        mesh
    }

    pub(crate) fn renew(&mut self, site: &mut Site) {
        for (boot, proxy) in (100..).zip(&mut self.proxies) {
            let svid = Credential::new(site, AuthorityKind::X509, LIFETIME.into());
            let Some(svid) = svid.filter(|_| site.ahead == 0 && site.now >= proxy.renew_at) else {
                continue;
            };
            if self.fault != Some(MeshFault::Unrecorded) {
                let notes = vec![HolderNote {
                    authority: site.authority(&svid.authority).map(|a| a.name()),
                    path: MESH_PATH.into(),
                    until: svid.until,
                }];
                site.write(Command::NoteHolders(NoteHolders {
                    node_id: site.running()[0],
                    boot,
                    number: site.now.unsigned_abs(),
                    notes,
                }))
                .unwrap();
            }
            proxy.renew_at = site.now + proxy.renews_after;
            proxy.bundle = site.bundle();
            proxy.svid = Some(svid);
        }
    }

    pub(crate) fn svids(&self) -> impl Iterator<Item = &Credential> {
        self.proxies.iter().flat_map(|proxy| &proxy.svid)
    }

    /// The department's part of its health report. `parent` is `None` while it is not attached.
    pub(crate) fn report(&mut self, own: &Site, parent: Option<&mut Site>) {
        let boottime = Duration::from_secs((own.now - START).unsigned_abs());
        self.roots.observe(&own.directory, boottime);
        let at = match self.fault {
            Some(MeshFault::ReportsEarly) => Duration::MAX,
            _ => boottime,
        };
        let report = self.roots.report(&own.directory, at, own.now);
        let Some(parent) = parent.filter(|_| self.reported.as_ref() != Some(&report)) else {
            return;
        };
        let clusters = vec![ClusterReport {
            cluster_id: "department".into(),
            trust_domain: DOMAIN.into(),
            proxy_seconds: report.0,
            proxy_root_ids: report.1.clone(),
            ..ClusterReport::default()
        }];
        let health = chancery_department::health::record(SERVER_PATH, clusters).unwrap();
        parent.write(Command::NoteChildHealth(health)).unwrap();
        self.reported = Some(report);
    }
}
