//! The flags for the claims, subject fields and IP addresses of an entry.

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::session::{Session, request};
use chancery_api::spire::api::server::entry::v1::GetEntryRequest;
use chancery_api::spire::api::types::entry::SvidValues;
use chancery_api::spire::api::types::{Entry, Status};
use chancery_identity::dns;
use clap::Args;
use tonic::Code;

use crate::batch::failed;
use crate::flags::values;
use crate::spool::Spool;

#[derive(Debug, Args, Default, PartialEq)]
pub(super) struct SvidValueFlags {
    /// An IP address for the X.509-SVIDs; may be repeated
    #[arg(long, value_name = "ADDRESS", conflicts_with = "data")]
    ip: Vec<String>,
    /// A field of the X.509-SVIDs' subject, of the type C, ST, L, O, OU or CN; may be repeated
    #[arg(long, value_name = "TYPE=VALUE", conflicts_with = "data")]
    subject: Vec<String>,
    /// A claim of the JWT-SVIDs: text, or a list or an object in JSON; may be repeated
    #[arg(long, value_name = "NAME=VALUE", conflicts_with = "data")]
    claim: Vec<String>,
}

impl SvidValueFlags {
    pub(super) fn are_given(&self) -> bool {
        *self != Self::default()
    }

    /// `before` with the lists that have a flag replaced; `None` without any flag.
    pub(super) fn applied_to(&self, before: SvidValues) -> Option<SvidValues> {
        self.are_given().then(|| SvidValues {
            claims: values(&self.claim).unwrap_or(before.claims),
            subject: values(&self.subject).unwrap_or(before.subject),
            ip_addresses: values(&self.ip).unwrap_or(before.ip_addresses),
        })
    }
}

/// Refuses an IP address as a DNS name, where no client would accept it. `spire-server` sends it, as SPIRE does.
pub(crate) fn check_dns_flags(names: &[String], host: &Host<'_>) -> Result<(), CliError> {
    let address = dns::new_address(names, &[]).filter(|_| !host.is_spire_server);
    address.map_or(Ok(()), |address| Err(not_a_dns_name(address)))
}

/// The same for entries. In an update, an entry may keep the addresses that it has.
pub(super) async fn check_dns_names(
    entries: &Spool<Entry>,
    is_update: bool,
    session: &mut Session<'_, '_>,
) -> Result<(), CliError> {
    if session.host().is_spire_server {
        return Ok(());
    }
    for entry in entries.iter() {
        let entry = entry?;
        let mut stored = Entry::default();
        if is_update && dns::new_address(&entry.dns_names, &[]).is_some() {
            let mut client = super::client(session).await?;
            let call = client.get_entry(request(GetEntryRequest {
                id: entry.id.clone(),
                output_mask: None,
            }));
            let failed = CliError::during("failed to fetch the existing entry");
            stored = session.call(call).await.map_err(failed)?;
        }
        if let Some(address) = dns::new_address(&entry.dns_names, &stored.dns_names) {
            return Err(not_a_dns_name(address));
        }
    }
    Ok(())
}

fn not_a_dns_name(address: &str) -> CliError {
    CliError::Message(format!(
        "{address} is an IP address, and clients do not accept it as a DNS name; give the entry -ip {address}, or \
         svid_values.ip_addresses in a file for -data"
    ))
}

/// The status of a written entry, or a failure if the server has left out its values.
pub(super) fn confirmed(
    status: Option<Status>,
    returned: Option<&Entry>,
    sent: &Entry,
) -> Option<Status> {
    let has_values = |entry: &Entry| {
        let mut all = entry.svid_values.iter();
        all.any(|values| *values != SvidValues::default())
    };
    let is_ignored = has_values(sent) && returned.is_some_and(|entry| !has_values(entry));
    match is_ignored && failed(status.as_ref()).is_none() {
        true => Some(Status {
            code: Code::Unimplemented.into(),
            message: "the server has written the entry without its claims, subject fields and IP addresses, because its \
                      release lacks them; upgrade all servers, then set them with `chancery entry update`"
                .to_owned(),
        }),
        false => status,
    }
}
