//! A thief with a copy of one server's disk: its CA keys, its peer key and the replicated state.

use std::collections::BTreeSet;

use chancery_raft_store::command::{AnnounceMember, AppendBundle, Command};
use chancery_raft_store::model::{Authority, AuthorityKind, BundleAuthority};

use crate::department::{ADMIN_PATH, Department, NEW_CA, SERVER_PATH};
use crate::hosts::RENEW_AGENT;
use crate::site::Site;
use crate::world::Dice;

const CREATE_ENTRY: &str = "/spire.api.server.entry.v1.Entry/BatchCreateEntry";

pub(crate) struct Thief {
    /// The server whose disk was copied.
    pub(crate) victim: u64,
    /// IDs of the authorities whose keys it has.
    pub(crate) keys: BTreeSet<String>,
    /// IDs of the token keys that it has published.
    pub(crate) published: BTreeSet<String>,
    /// A node token that it has not used yet.
    token: Option<Vec<u8>>,
    moves: u64,
}

impl Thief {
    pub(crate) fn new(site: &Site, victim: u64) -> Self {
        Self {
            victim,
            keys: site.servers[&victim].keys.clone(),
            published: BTreeSet::new(),
            token: None,
            moves: 0,
        }
    }

    /// Makes one move. It is an error if the gate admits a forged SVID although the theft is `known`.
    pub(crate) fn act(
        &mut self,
        site: &mut Site,
        department: &Department,
        dice: &mut Dice,
        is_known: bool,
    ) -> Result<(), String> {
        self.keys.extend(site.sent_to_thief.iter().cloned());
        let roots = Vec::from_iter(
            site.directory
                .authorities_of(AuthorityKind::X509)
                .filter(|a| self.keys.contains(&a.id)),
        );
        let root: Authority = (***dice.pick(&roots)).clone();
        let check = |what: &str, is_admitted: bool| match is_admitted && is_known {
            true => Err(format!(
                "the thief is admitted as {what} with an SVID of {}",
                root.id
            )),
            false => Ok(is_admitted),
        };
        self.moves += 1;
        match dice.roll(7) {
            0 if check(
                "administrator",
                site.admits(CREATE_ENTRY, &site.sign(&root, ADMIN_PATH, 1)),
            )? =>
            {
                self.token = Some(site.invite_server())
            }
            1 if check(
                "downstream server",
                site.admits(NEW_CA, &site.sign(&root, SERVER_PATH, 1)),
            )? =>
            {
                self.publish(site)
            }
            // The state has the serial numbers of the agents' SVIDs.
            2 => {
                let agents = Vec::from_iter(site.directory.agents_after(0));
                let agent = dice.pick(&agents);
                check(
                    "agent",
                    site.admits(
                        RENEW_AGENT,
                        &site.sign(&root, &agent.path, agent.serial.parse().unwrap()),
                    ),
                )?;
            }
            3 if department.is_attached => {
                check(
                    "the department's administrator",
                    department
                        .site
                        .admits(CREATE_ENTRY, &site.sign(&root, ADMIN_PATH, 1)),
                )?;
            }
            4 => {
                if let Some(token) = self.token.take() {
                    site.join(&format!("thief-{}:8443", self.moves), token);
                }
            }
            5 if dice.once_in(4) => {
                let address = format!("thief-{}:8443", self.moves);
                let boot = site
                    .directory
                    .member(self.victim)
                    .map_or(0, |member| member.boot + 1);
                let _ = site.write(Command::AnnounceMember(AnnounceMember {
                    node_id: self.victim,
                    boot,
                    peer_address: address,
                    ..AnnounceMember::default()
                }));
            }
            _ => {}
        }
        Ok(())
    }

    fn publish(&mut self, site: &mut Site) {
        let id = format!("thief-{}", self.moves);
        let key = BundleAuthority {
            kind: AuthorityKind::Jwt.into(),
            id: id.clone(),
            der: id.clone().into(),
            expires_at: site.now + 86_400,
            publisher: SERVER_PATH.into(),
            cluster_id: "department".into(),
            ..BundleAuthority::default()
        };
        if site
            .write(Command::AppendBundle(AppendBundle {
                authorities: vec![key],
            }))
            .is_ok()
        {
            self.published.insert(id);
        }
    }
}
