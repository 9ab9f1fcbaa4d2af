//! What a machine remembers of its last invitation, to compare the next one with it.

use chancery_api::chancery::invite::v1::RedeemResponse;

use crate::Machine;

/// The last invitation that this machine used. It is no credential.
pub struct JoinRecord {
    /// The invited host, group or department.
    pub name: String,
    /// The kernel's name of the machine at that time. A clone has another one.
    pub host_name: String,
    cluster_ids: Vec<String>,
}

impl JoinRecord {
    /// Its name among the machine's secrets.
    pub const FILE: &str = "join-record";

    /// `None` if the machine was set up by hand, or by an older version.
    pub fn load(machine: &Machine<'_>) -> Option<Self> {
        let text = chancery_config::read_text(&machine.stored(&machine.secret(Self::FILE))).ok()?;
        let mut lines = text.lines().map(str::to_owned);
        Some(Self {
            name: lines.next()?,
            host_name: lines.next()?,
            cluster_ids: lines.collect(),
        })
    }

    /// Whether the same cluster made `offer`, or one that was restored from it. `None` if the record has no IDs.
    pub fn is_of_cluster(&self, offer: &RedeemResponse) -> Option<bool> {
        (!self.cluster_ids.is_empty()).then(|| {
            self.cluster_ids
                .iter()
                .any(|id| offer.cluster_ids.contains(id))
        })
    }

    /// Call it after the token is written.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save(machine: &mut Machine<'_>, granted: &RedeemResponse) -> anyhow::Result<()> {
        let name = granted
            .invitation
            .as_ref()
            .map_or("", |invitation| &invitation.name);
        Self::save_as(machine, name, &granted.cluster_ids)
    }

    /// The same without an invitation. `ids` are those of the cluster, if they are known.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save_as(machine: &mut Machine<'_>, name: &str, ids: &[String]) -> anyhow::Result<()> {
        let text = format!("{name}\n{}\n{}", Machine::host_name(), ids.join("\n"));
        let path = machine.secret(Self::FILE);
        machine.make_room(&path, text.as_bytes())?;
        machine.create_secret(&path, text.as_bytes())
    }
}
