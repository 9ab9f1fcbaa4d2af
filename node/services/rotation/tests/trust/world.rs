//! One run: faults, an operator who follows the runbooks, and the invariants.

use std::collections::{BTreeMap, BTreeSet};

use chancery_issuance::ledger::Holders;
use chancery_raft_store::command::{
    AgentPath, BeginRotation, Command, HolderNote, NoteHolders, SetClock,
};
use chancery_raft_store::model::AuthorityStatus::{Active, Old, Revoked};
use chancery_raft_store::model::{AuthorityKind, ConfirmedServer, RotationReason};

use crate::department::{ADMIN_PATH, Department, SERVER_PATH, create_entry};
use crate::facts::{Facts, Settings, date_jump};
use crate::hosts::{AgentFault, Credential, Host, SVID_TTL};
use crate::mesh::{LIFETIME, MESH_PATH, Mesh, MeshFault, PROXIES_BELOW};
use crate::planner::{Cause, Plan, Wait, has_work, plan};
use crate::preview;
use crate::site::{KINDS, START, Site};
use crate::thief::Thief;
use crate::verifiers::Verifier;

const TICK: i64 = 5;
/// Faults happen for this long after the operator's command.
const TROUBLE_FOR: i64 = 600;
/// After that, a rotation ends within this time.
const ENDS_WITHIN: i64 = 4 * 3_600;
const JOB_PATH: &str = "/spire/platform/ci/job";
const MINTED_PATH: &str = "/minted";

/// Random numbers (splitmix64) that the seed determines.
pub(crate) struct Dice(u64);

impl Dice {
    pub(crate) fn roll(&mut self, sides: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % sides
    }

    pub(crate) fn once_in(&mut self, sides: u64) -> bool {
        self.roll(sides) == 0
    }

    pub(crate) fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[usize::try_from(self.roll(items.len() as u64)).unwrap()]
    }

    fn seconds(&mut self, below: i64) -> i64 {
        self.roll(below.unsigned_abs()).cast_signed()
    }
}

/// A verifier that fetches the bundle at intervals, and cannot confirm.
struct Cache {
    name: &'static str,
    /// The kinds of keys that it verifies.
    kinds: &'static [AuthorityKind],
    every: i64,
    fetched_at: i64,
    bundle: BTreeSet<String>,
    /// A job also has an SVID.
    svid: Option<Credential>,
}

/// What an honest party really trusts and needs.
struct Party<'a> {
    name: &'a str,
    /// In its own cluster; a host of the department counts as the department at the parent.
    is_connected: bool,
    kinds: &'a [AuthorityKind],
    bundle: &'a BTreeSet<String>,
    needs: Vec<(AuthorityKind, &'a Credential)>,
}

pub(crate) struct World {
    dice: Dice,
    site: Site,
    department: Department,
    hosts: Vec<Host>,
    caches: Vec<Cache>,
    mesh: Option<Mesh>,
    /// The mesh of the department.
    mesh_below: Option<Mesh>,
    minted: Option<Credential>,
    /// By holder and authority: until when what was minted is valid.
    ledger: BTreeMap<(&'static str, String), i64>,
    agent_fault: Option<AgentFault>,
    pub(crate) thief: Option<Thief>,
    /// The keys on the disks of removed servers.
    discarded: BTreeSet<String>,
    /// The operator's command, once it is given.
    command: Option<BeginRotation>,
    pub(crate) is_forced: bool,
    pub(crate) has_begun_again: bool,
    /// The authorities that a rotation has replaced.
    replaced: BTreeSet<String>,
    /// Those whom a step has left behind, and has named.
    named: BTreeSet<String>,
    trace: Vec<String>,
}

impl World {
    pub(crate) fn run(seed: u64, agent_fault: Option<AgentFault>) -> Result<Self, String> {
        Self::new(seed, agent_fault).finish()
    }

    /// The same with proxies in the parent, in the department, or in both.
    pub(crate) fn run_with_meshes(seed: u64, fault: Option<MeshFault>) -> Result<Self, String> {
        let mut world = Self::new(seed, None);
        let (site, department) = (&mut world.site, &mut world.department);
        let choice = world.dice.roll(4);
        // After `istio.max_ttl` was lowered, only the ledger knows the lifetime.
        if choice == 1 && fault.is_none() {
            site.settings.proxy_seconds = LIFETIME;
        }
        if choice != 0 {
            world.mesh = Some(Mesh::new(site, fault));
        }
        if choice % 2 == 0 && fault != Some(MeshFault::Unrecorded) {
            let mut mesh = Mesh::new(&mut department.site, fault);
            mesh.report(&department.site, Some(site));
            world.mesh_below = Some(mesh);
        }
        world.finish()
    }

    fn finish(mut self) -> Result<Self, String> {
        match self.live() {
            Ok(()) => Ok(self),
            Err(violation) => Err(format!(
                "{violation} at {} s, after:\n{}",
                self.site.now - START,
                self.trace.join("\n")
            )),
        }
    }

    fn new(seed: u64, agent_fault: Option<AgentFault>) -> Self {
        let (mut dice, mut site) = (Dice(seed), Site::new("parent", 3));
        while KINDS.iter().any(|kind| site.active(*kind).is_none()) || site.served_root(3).is_none()
        {
            site.now += TICK;
            site.run_servers(None);
        }
        create_entry(&mut site, "admin", ADMIN_PATH, "/spire/agent/none");
        let mut department = Department::new(&mut site);
        while department.site.served_root(1).is_none() {
            site.now += TICK;
            department.run(&mut site, 1);
        }
        department.hosts.push(Host::attest(
            &mut department.site,
            "in-department",
            "chancery-0.6.0",
        ));
        let hosts = [
            ("a", "chancery-0.6.0"),
            ("b", "chancery-0.6.0"),
            ("spire", "1.14.0"),
        ];
        let hosts = hosts[..if dice.once_in(3) { 3 } else { 2 }]
            .iter()
            .map(|(name, version)| Host::attest(&mut site, name, version))
            .collect();
        let mut caches = Vec::new();
        for (name, kinds, every) in [
            ("partners", &KINDS[..], 300),
            ("OIDC", &KINDS[1..], 600),
            (JOB_PATH, &KINDS[..1], 1_800),
        ] {
            if dice.once_in(3) {
                caches.push(Cache {
                    name,
                    kinds,
                    every,
                    fetched_at: site.now - dice.seconds(every),
                    bundle: site.bundle(),
                    svid: None,
                });
            }
        }
        let seconds = |name| {
            caches
                .iter()
                .find(|cache| cache.name == name)
                .map_or(0, |cache| u32::try_from(cache.every + TICK).unwrap())
        };
        site.settings = Settings {
            refresh_hint: seconds("partners"),
            key_cache_seconds: seconds("OIDC"),
            return_within: 86_400,
            ..Settings::default()
        };
        let mut world = Self {
            minted: Credential::new(&site, AuthorityKind::X509, 900).filter(|_| dice.once_in(3)),
            dice,
            site,
            department,
            hosts,
            caches,
            mesh: None,
            mesh_below: None,
            ledger: BTreeMap::new(),
            agent_fault,
            thief: None,
            discarded: BTreeSet::new(),
            command: None,
            is_forced: false,
            has_begun_again: false,
            replaced: BTreeSet::new(),
            named: BTreeSet::new(),
            trace: Vec::new(),
        };
        world.ledger.extend(
            world
                .minted
                .iter()
                .map(|svid| ((MINTED_PATH, svid.authority.clone()), svid.until)),
        );
        world
    }

    fn note(&mut self, what: impl std::fmt::Display) {
        self.trace
            .push(format!("{:>6} {what}", self.site.now - START));
    }

    fn live(&mut self) -> Result<(), String> {
        let scenario = self.dice.roll(8);
        if scenario < 4 {
            let victim = *self.dice.pick(&[1, 2, 3]);
            self.thief = Some(Thief::new(&self.site, victim));
            self.note(format!("the disk of node {victim} is copied"));
        }
        for _ in 0..10 + self.dice.roll(30) {
            self.tick(true)?;
        }
        if scenario == 4 {
            return self.rotate_under_wrong_date();
        }
        let is_removal = scenario == 5;
        if is_removal {
            let node = *self.site.servers.keys().next_back().unwrap();
            self.site
                .servers
                .values_mut()
                .for_each(|server| server.down_since = None);
            self.discarded = self.site.remove(node);
            self.note(format!("node {node} has failed, and is removed"));
        } else {
            let reason = if self.thief.is_some() {
                RotationReason::Compromised
            } else {
                RotationReason::Planned
            };
            let retires = scenario == 6;
            self.is_forced = self.dice.once_in(5);
            self.command = Some(BeginRotation {
                reason: reason.into(),
                retires,
                kinds: KINDS.map(i32::from).into(),
                ..BeginRotation::default()
            });
            self.give_command();
        }
        let began = self.site.now;
        while self
            .site
            .directory
            .rotations()
            .last
            .as_ref()
            .is_none_or(|last| last.is_open())
        {
            let since = self.site.now - began;
            if since == TROUBLE_FOR {
                self.end_trouble();
            }
            if since > TROUBLE_FOR + ENDS_WITHIN {
                return Err(format!("the rotation does not end: {:#?}", self.waits()));
            }
            if since % 60 == 55 {
                self.look_at_status(since > TROUBLE_FOR);
            }
            if since < TROUBLE_FOR && !is_removal && self.dice.once_in(150) {
                self.restore();
            }
            self.tick(since < TROUBLE_FOR)?;
        }
        self.check_done()
    }

    fn waits(&self) -> Vec<String> {
        let facts = self.facts();
        crate::text::lines(
            &self.site.directory,
            &facts,
            plan(&self.site.directory, &facts).waits.iter(),
        )
    }

    /// Runs `rotate`. At its prompt the operator confirms the honest servers, and removes the others.
    fn give_command(&mut self) {
        let mut begin = self.command.clone().unwrap();
        begin.called_node = *self.dice.pick(&self.site.running());
        let own_address = self.site.servers[&begin.called_node].address.clone();
        if self.thief.is_some() {
            let open = self.site.directory.rotations().after_theft();
            begin.resumes = open.map_or(0, |open| open.sequence);
            for server in preview::unconfirmed_servers(
                &self.site.directory,
                self.site.time(),
                &begin,
                &own_address,
            ) {
                if server.peer_address.starts_with("thief") {
                    self.note(format!(
                        "node {} at {} is removed",
                        server.node_id, server.peer_address
                    ));
                    self.site
                        .servers
                        .values_mut()
                        .for_each(|server| server.down_since = None);
                    self.site.remove(server.node_id);
                    self.has_begun_again |= self.site.directory.rotations().open().is_some();
                }
            }
            self.is_forced |=
                preview::hosts_without_key(&self.site.directory, self.site.time(), &begin)
                    .is_some();
            begin.confirmed = self
                .site
                .directory
                .members()
                .map(|member| ConfirmedServer::of(member))
                .collect();
            // These verifiers are interrupted for certain, and the command says so first.
            let disrupted =
                preview::plan(&self.site.directory, &self.facts(), &begin, &own_address)
                    .disrupted
                    .concat();
            self.named.extend(
                [
                    ("OIDC verifiers", "OIDC"),
                    ("Jobs and functions", JOB_PATH),
                    ("Istio proxies", MESH_PATH),
                    ("Istio proxies", PROXIES_BELOW),
                ]
                .iter()
                .filter(|(text, _)| disrupted.contains(text))
                .map(|(_, name)| format!("{name} before")),
            );
        }
        begin.force_after = self.is_forced.then_some(120);
        self.note(format!(
            "rotate: {:?}, retires {}, forced {}, at node {}",
            begin.reason(),
            begin.retires,
            self.is_forced,
            begin.called_node
        ));
        self.site.write(Command::BeginRotation(begin)).unwrap();
    }

    /// The operator does what the waits ask for.
    fn look_at_status(&mut self, evicts: bool) {
        if self.site.directory.unconfirmed_members().next().is_some() {
            self.give_command();
        }
        let lines = self.waits().concat();
        if evicts
            && self.department.agent.is_locked_out
            && lines.contains(SERVER_PATH)
            && !self.is_forced
        {
            self.is_forced = true;
            self.give_command();
        }
        for host in self
            .hosts
            .extract_if(.., |host| {
                evicts && host.is_locked_out && lines.contains(&host.path[1..])
            })
            .collect::<Vec<_>>()
        {
            self.note(format!("{} is evicted", host.path));
            self.site
                .write(Command::DeleteAgent(AgentPath { path: host.path }))
                .unwrap();
        }
    }

    fn restore(&mut self) {
        let has_keys = |id: &u64| {
            KINDS
                .iter()
                .filter_map(|kind| self.site.active(*kind))
                .all(|a| self.site.servers[id].keys.contains(&a.id))
        };
        let Some(survivor) = self.site.running().into_iter().find(has_keys) else {
            return;
        };
        self.note(format!("the cluster is restored from node {survivor}"));
        self.site.restore(survivor);
        self.site
            .write(Command::RecordTime(Default::default()))
            .unwrap();
        self.give_command();
    }

    fn rotate_under_wrong_date(&mut self) -> Result<(), String> {
        self.end_trouble();
        self.site.ahead = 2 * 86_400;
        self.note("the servers' date jumps ahead");
        let retires = self.dice.once_in(2);
        self.command = Some(BeginRotation {
            retires,
            kinds: KINDS.map(i32::from).into(),
            ..BeginRotation::default()
        });
        self.give_command();
        // Nobody can connect, so the department does not confirm. A person activates the keys.
        for _ in 0..12 {
            self.tick(false)?;
        }
        for name in Vec::from_iter(
            self.site
                .directory
                .all_authorities()
                .filter(|a| !a.is_to_be_replaced())
                .map(|a| a.name()),
        ) {
            let _ = self.site.write(Command::ReplaceAuthority(name));
        }
        for _ in 0..24 {
            self.tick(false)?;
        }
        self.site.ahead = 0;
        self.note("the date is corrected");
        self.site
            .write(Command::UndoClockJump(SetClock {
                clock_ms: self.site.now * 1_000,
            }))
            .unwrap();
        // No key signs now that verifiers have, so handshakes fail for a moment.
        self.is_forced = true;
        let corrected_at = self.site.now;
        while self
            .site
            .directory
            .all_authorities()
            .any(|a| a.wrong_date.is_some() && a.status() != Revoked)
            || KINDS.iter().any(|kind| self.site.active(*kind).is_none())
        {
            if self.site.now - corrected_at > ENDS_WITHIN {
                return Err(format!(
                    "the keys of the wrong date stay: {:#?}",
                    self.waits()
                ));
            }
            self.tick(false)?;
        }
        match self.hosts.iter().find(|host| host.is_locked_out) {
            Some(host) => Err(format!("{} is locked out without being named", host.path)),
            None => Ok(()),
        }
    }

    fn trouble(&mut self) {
        let (now, dice) = (self.site.now, &mut self.dice);
        let mut events = Vec::new();
        for host in self
            .hosts
            .iter_mut()
            .chain(&mut self.department.hosts)
            .chain([&mut self.department.agent])
        {
            match dice.roll(120) {
                0..=2 => host.is_online = !host.is_online,
                3..=8 if !host.is_online => host.is_online = true,
                9 => host.busy_until = now + dice.seconds(25),
                10 => host.clock_ahead_until = now + dice.seconds(400),
                11 if !host.is_spire => {
                    (host.has_restarted, host.clock_ahead_until) = (true, now + dice.seconds(400))
                }
                _ => continue,
            }
            events.push(format!(
                "{}: online {}, busy until {}, clock until {}",
                host.path,
                host.is_online,
                host.busy_until - START,
                host.clock_ahead_until - START
            ));
        }
        let node = *dice.pick(&Vec::from_iter(self.site.servers.keys().copied()));
        let can_fail = self.site.running().len() >= 3;
        let server = self.site.servers.get_mut(&node).unwrap();
        match dice.roll(40) {
            0 if can_fail => server.down_since = Some(now),
            1..=4 => {
                (server.down_since, server.started_at, server.contacts) =
                    (None, now, BTreeMap::new())
            }
            5 if dice.once_in(6) => {
                let token = self.site.invite_server();
                self.site.join(&format!("new-{now}:8443"), token);
            }
            _ => return events.into_iter().for_each(|event| self.note(event)),
        }
        events.push(format!("running servers: {:?}", self.site.running()));
        events.into_iter().for_each(|event| self.note(event));
    }

    fn end_trouble(&mut self) {
        self.note("all are back");
        self.site
            .servers
            .values_mut()
            .for_each(|server| server.down_since = None);
        for host in self
            .hosts
            .iter_mut()
            .chain(&mut self.department.hosts)
            .chain([&mut self.department.agent])
        {
            host.is_online = true;
        }
    }

    fn tick(&mut self, has_trouble: bool) -> Result<(), String> {
        self.site.now += TICK;
        if has_trouble {
            self.trouble();
        }
        self.site.run_servers(None);
        self.move_thief()?;
        self.take_steps()?;
        let running = self.site.running();
        self.department
            .run(&mut self.site, *self.dice.pick(&running));
        for host in &mut self.hosts {
            host.sync(&mut self.site, *self.dice.pick(&running), self.agent_fault);
        }
        for host in &mut self.department.hosts {
            host.sync(&mut self.department.site, 1, self.agent_fault);
        }
        for step in plan(
            &self.department.site.directory,
            &self.department.site.facts(),
        )
        .steps
        {
            let _ = self.department.site.write(step);
        }
        self.refresh_caches();
        self.renew_proxies();
        self.move_thief()?;
        self.check_always()
    }

    fn move_thief(&mut self) -> Result<(), String> {
        // A department learns of a theft with its next bundle.
        let knows = self
            .department
            .site
            .directory
            .cluster()
            .upstream
            .unwrap()
            .sequence
            == self.site.directory.cluster().bundle_sequence;
        self.department.is_attached &= knows;
        // The last honest server is not moved: the operator would restore it.
        let may_act = self.dice.once_in(4) && self.site.servers.len() > 1;
        // The peer key of a server that the operator has not removed stays usable afterwards.
        let last = self.site.directory.rotations().last.as_ref();
        let may_act = may_act && last.is_none_or(|last| last.is_open());
        match &mut self.thief {
            Some(thief) if may_act => thief.act(
                &mut self.site,
                &self.department,
                &mut self.dice,
                self.command.is_some(),
            ),
            _ => Ok(()),
        }
    }

    fn refresh_caches(&mut self) {
        let site = &mut self.site;
        for cache in &mut self.caches {
            let is_job = cache.name == JOB_PATH;
            if site.ahead > 0
                || site.now - cache.fetched_at < cache.every && (!is_job || cache.svid.is_some())
            {
                continue;
            }
            (cache.fetched_at, cache.bundle) = (site.now, site.bundle());
            if let Some(svid) =
                Credential::new(site, AuthorityKind::X509, SVID_TTL).filter(|_| is_job)
            {
                let authority = site.authority(&svid.authority).map(|a| a.name());
                let notes = vec![HolderNote {
                    authority,
                    path: JOB_PATH.into(),
                    until: svid.until,
                }];
                site.write(Command::NoteHolders(NoteHolders {
                    node_id: site.running()[0],
                    boot: 1,
                    number: site.now.unsigned_abs(),
                    notes,
                }))
                .unwrap();
                create_entry(
                    site,
                    &site.now.to_string(),
                    &format!("/job/{}", site.now),
                    "/spire/platform/ci",
                );
                self.ledger
                    .insert((JOB_PATH, svid.authority.clone()), svid.until);
                cache.svid = Some(svid);
            }
        }
    }

    fn renew_proxies(&mut self) {
        if let Some(mesh) = &mut self.mesh {
            mesh.renew(&mut self.site);
            for svid in mesh.svids() {
                let row = self.ledger.entry((MESH_PATH, svid.authority.clone()));
                let until = row.or_default();
                *until = svid.until.max(*until);
            }
        }
        if let Some(mesh) = &mut self.mesh_below {
            let department = &mut self.department;
            mesh.renew(&mut department.site);
            let parent = department.is_attached.then_some(&mut self.site);
            mesh.report(&department.site, parent);
        }
    }

    /// With the holders as the ledger finds them: all for whom something was signed, unless they have reported since.
    fn facts(&self) -> Facts {
        let mut facts = self.site.facts();
        let now = facts.time.settled().unix_seconds();
        for old in self
            .site
            .directory
            .all_authorities()
            .filter(|a| a.status() == Old)
        {
            let is_root = old.kind() == AuthorityKind::X509;
            let has_reported = |host: &Host| {
                is_root
                    && host
                        .report
                        .as_ref()
                        .is_some_and(|held| !held.contains(&old.id))
            };
            let hosts = self
                .hosts
                .iter()
                .filter(|host| !has_reported(host))
                .filter_map(|host| Some((host.path.clone(), *host.signed.get(&old.id)?)));
            let minted = self
                .ledger
                .iter()
                .filter(|((_, id), _)| *id == old.id)
                .map(|((path, _), until)| ((*path).to_owned(), *until));
            let department = &self.department;
            let is_used = |host: &Host| {
                host.workload
                    .iter()
                    .any(|svid| svid.key == old.id && now < svid.until)
                    || host.svid.root == old.id && host.is_connected()
            };
            let is_released = department.is_attached
                && department.agent.svid.authority != old.id
                && !department.hosts.iter().any(is_used)
                && !(self.mesh_below.iter().flat_map(Mesh::svids))
                    .any(|svid| svid.key == old.id && now < svid.until)
                && department
                    .site
                    .active(AuthorityKind::X509)
                    .is_some_and(|ca| ca.upstream_root != old.id);
            let has_ca = self
                .site
                .directory
                .downstream_cas()
                .any(|ca| ca.authority_id == old.id);
            let downstream =
                (has_ca && !is_released).then(|| (SERVER_PATH.to_owned(), old.expires_at));
            let named = BTreeMap::from_iter(
                hosts
                    .chain(minted)
                    .chain(downstream)
                    .filter(|(_, until)| now < *until),
            );
            facts.holders.insert(
                old.sequence,
                Holders {
                    named,
                    ..Holders::default()
                },
            );
        }
        facts
    }

    fn take_steps(&mut self) -> Result<(), String> {
        let facts = self.facts();
        let Plan { steps, waived, .. } = plan(&self.site.directory, &facts);
        if !steps.is_empty() && !has_work(&self.site.directory, &facts) {
            return Err(format!("the leader would not take {steps:?}"));
        }
        for step in steps {
            // A leader may lose its place before it has written a step.
            if self.dice.once_in(8) || self.site.write(step.clone()).is_err() {
                continue;
            }
            let name = match &step {
                Command::ActivateAuthority(name)
                | Command::TaintAuthority(name)
                | Command::RevokeAuthority(name) => &name.id,
                Command::EndRotation(_) => "",
                _ => continue,
            };
            let is_of_step = |wait: &&Wait| {
                name.is_empty() || wait.authority.as_ref().is_some_and(|a| a.id == *name)
            };
            let left = BTreeSet::from_iter(waived.iter().filter(is_of_step).map(label));
            self.note(format!("{} {name}, without {left:?}", step.name()));
            match &step {
                Command::EndRotation(_) => self
                    .named
                    .extend(left.iter().map(|name| format!("{name} at the end"))),
                Command::RevokeAuthority(name) => self.check_revocation(&name.id, &left)?,
                Command::TaintAuthority(name)
                    if name.kind == i32::from(AuthorityKind::X509)
                        && date_jump(facts.time).is_some()
                        && !self.is_forced =>
                {
                    return Err("a root is tainted while the date is in doubt".to_owned());
                }
                _ => {}
            }
            self.named
                .extend(left.iter().map(|name| format!("{name} before")));
        }
        Ok(())
    }

    fn parties(&self) -> Vec<Party<'_>> {
        let at_parent = self
            .hosts
            .iter()
            .map(|host| (host.path.as_str(), host, true));
        let below = self
            .department
            .hosts
            .iter()
            .map(|host| (SERVER_PATH, host, self.department.agent.is_connected()));
        let hosts = at_parent
            .chain(below)
            .map(|(name, host, is_attached)| Party {
                name,
                is_connected: host.is_connected() && is_attached,
                kinds: &KINDS,
                bundle: &host.bundle,
                needs: KINDS
                    .into_iter()
                    .zip([&host.workload, &host.token])
                    .filter_map(|(kind, held)| Some((kind, held.as_ref()?)))
                    .collect(),
            });
        let caches = self.caches.iter().map(|cache| Party {
            name: cache.name,
            is_connected: true,
            kinds: cache.kinds,
            bundle: &cache.bundle,
            needs: cache
                .svid
                .iter()
                .map(|svid| (AuthorityKind::X509, svid))
                .collect(),
        });
        let mut parties = Vec::from_iter(hosts.chain(caches));
        for (name, mesh) in [(MESH_PATH, &self.mesh), (PROXIES_BELOW, &self.mesh_below)] {
            let proxies = mesh.iter().flat_map(|mesh| &mesh.proxies);
            parties.extend(proxies.map(|proxy| Party {
                name,
                is_connected: true,
                kinds: &KINDS[..1],
                bundle: &proxy.bundle,
                needs: Vec::from_iter(proxy.svid.iter().map(|svid| (AuthorityKind::X509, svid))),
            }));
        }
        parties
    }

    fn check_revocation(&self, id: &str, named: &BTreeSet<String>) -> Result<(), String> {
        let parties = self.parties();
        let needs = parties
            .iter()
            .flat_map(|party| party.needs.iter().map(|(_, held)| (party.name, *held)));
        let mut needs = needs.chain(self.minted.iter().map(|svid| (MINTED_PATH, svid)));
        match needs.find(|(name, held)| {
            // The parent knows only the department as their holder.
            let holder = if *name == PROXIES_BELOW {
                SERVER_PATH
            } else {
                name
            };
            held.key == id && self.site.now < held.until && !named.contains(holder)
        }) {
            Some((name, _)) => Err(format!("{name} still needs {id}, which is revoked")),
            None => Ok(()),
        }
    }

    fn check_always(&mut self) -> Result<(), String> {
        let all = || self.site.directory.all_authorities();
        if let Some(again) = all().find(|a| a.status() == Active && self.replaced.contains(&a.id)) {
            return Err(format!(
                "{} signs again, although a person has replaced it",
                again.id
            ));
        }
        self.replaced
            .extend(all().filter(|a| a.status() == Old).map(|a| a.id.clone()));
        if self.site.ahead > 0 || self.is_forced {
            return Ok(());
        }
        let parties = self.parties();
        let verifiers = parties.iter().filter(|party| {
            party.is_connected && !self.named.contains(&format!("{} before", party.name))
        });
        for verifier in verifiers {
            let held = parties
                .iter()
                .flat_map(|party| &party.needs)
                .filter(|(kind, held)| verifier.kinds.contains(kind) && self.site.now < held.until);
            // A host that has just come back is given its next sync.
            let has_synced = self
                .hosts
                .iter()
                .chain(&self.department.hosts)
                .chain([&self.department.agent])
                .all(|host| host.busy_until + TICK < self.site.now);
            let refused = held.map(|(_, held)| held).find(|held| {
                !verifier.bundle.contains(&held.key) && self.site.bundle().contains(&held.key)
            });
            if let Some(held) = refused.filter(|_| {
                has_synced && (verifier.name != SERVER_PATH || self.department.is_attached)
            }) {
                return Err(format!(
                    "{} refuses a credential of {}",
                    verifier.name, held.authority
                ));
            }
        }
        Ok(())
    }

    fn check_done(&mut self) -> Result<(), String> {
        let rotation = self.site.directory.rotations().last.clone().unwrap();
        let bundle = self.site.bundle();
        if let Some(thief) = &self.thief {
            let mut loot = thief
                .keys
                .iter()
                .chain(&self.site.sent_to_thief)
                .chain(&thief.published);
            if let Some(id) = loot.find(|id| bundle.contains(*id)) {
                return Err(format!("the thief has the key of {id}, which is trusted"));
            }
            if let Some(member) = self
                .site
                .directory
                .members()
                .find(|member| member.peer_address.starts_with("thief"))
            {
                return Err(format!("the thief has node {}", member.node_id));
            }
        }
        if let Some(id) = self.discarded.intersection(&bundle).next() {
            return Err(format!(
                "the disk of a removed server has the key of {id}, which is trusted"
            ));
        }
        let is_named = |name: &str| self.named.contains(&format!("{name} at the end"));
        let old = Vec::from_iter(
            self.site
                .directory
                .all_authorities()
                .filter(|a| rotation.retires && rotation.replaces(a)),
        );
        for party in self.parties().iter().filter(|party| !is_named(party.name)) {
            // A department reports its offline hosts only for a stolen root.
            let is_unreported =
                party.name == SERVER_PATH && !party.is_connected && self.department.is_attached;
            if let Some(old) = old
                .iter()
                .filter(|a| !is_unreported || a.compromised && a.kind() == AuthorityKind::X509)
                .find(|a| party.kinds.contains(&a.kind()) && party.bundle.contains(&a.id))
            {
                return Err(format!("{} still trusts {} after done", party.name, old.id));
            }
        }
        let hosts = self
            .hosts
            .iter()
            .map(|host| (host.path.as_str(), host))
            .chain([(SERVER_PATH, &self.department.agent)]);
        match hosts
            .into_iter()
            .find(|(name, host)| host.is_locked_out && !is_named(name))
        {
            Some((name, _)) => Err(format!("{name} is locked out without being named")),
            None => Ok(()),
        }
    }
}

/// The name of a party in a wait.
fn label(wait: &Wait) -> String {
    match &wait.cause {
        Cause::Verifier(_, Verifier::Host(agent)) => agent.path.clone(),
        Cause::Verifier(_, Verifier::Cluster(child)) => child.path.clone(),
        Cause::Verifier(_, Verifier::Holder { path, .. } | Verifier::Downstream(path)) => {
            path.clone()
        }
        Cause::Verifier(_, Verifier::Jobs) => JOB_PATH.to_owned(),
        Cause::Verifier(_, Verifier::Proxies) => MESH_PATH.to_owned(),
        Cause::Verifier(_, Verifier::ProxiesBelow(_)) => PROXIES_BELOW.to_owned(),
        Cause::Verifier(_, Verifier::Partners) => "partners".to_owned(),
        Cause::Verifier(_, Verifier::OidcVerifiers) => "OIDC".to_owned(),
        other => format!("{other:?}"),
    }
}
