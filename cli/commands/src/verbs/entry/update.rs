//! `entry update`.

use chancery_admin_client::error::CliError;
use chancery_admin_client::session::{Common, Session, request};
use chancery_api::spire::api::server::entry::v1::{BatchUpdateEntryRequest, GetEntryRequest};
use chancery_api::spire::api::types::{Entry, EntryMask, entry::AdditionalAttributes};
use clap::Args;
use tonic::metadata::AsciiMetadataValue;

use super::fields::Fields;
use super::{client, data, parts, pretty};
use crate::filter;
use crate::spool::Spool;

/// The input mask of an update that also sets claims, subject fields and IP addresses. Without a mask, they stay.
const ALL_FIELDS: EntryMask = EntryMask {
    spiffe_id: true,
    parent_id: true,
    selectors: true,
    x509_svid_ttl: true,
    federates_with: true,
    admin: true,
    downstream: true,
    expires_at: true,
    dns_names: true,
    revision_number: false,
    store_svid: true,
    jwt_svid_ttl: true,
    hint: true,
    created_at: false,
    additional_attributes: true,
    wit_svid_ttl: true,
    svid_values: true,
};

/// `entry update`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery entry update -entryID web -parentID spiffe://example.org/node -spiffeID spiffe://example.org/web -selector unix:uid:1001\n  \
    chancery entry update -data entries.json\n\n\
    The flags replace the whole entry: fields without a flag are reset, and a warning names what was removed. \
    -disableX509SVIDPrefetch and -jwtSVIDIncludeJTI do not reset each other. Claims, subject fields and IP addresses stay \
    without their flag. The flag replaces the whole list, and \"\" empties it.")]
pub(crate) struct Update {
    #[command(flatten)]
    fields: Fields,
    /// Agents fetch the X.509-SVID on demand only; =false turns it off
    #[arg(
        long = "disableX509SVIDPrefetch",
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    disable_x509_svid_prefetch: Option<bool>,
    /// JWT-SVIDs carry a `jti` claim and are not cached; =false turns it off
    #[arg(
        long = "jwtSVIDIncludeJTI",
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    jwt_svid_include_jti: Option<bool>,
    #[command(flatten)]
    common: Common,
}

impl Update {
    pub(super) fn common(&self) -> &Common {
        &self.common
    }

    pub(super) async fn update(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let entries = match self.fields.data.as_str() {
            "" => {
                let mut entry = self.entry()?;
                entry.additional_attributes = self.attributes(session).await?;
                if self.fields.svid_values.are_given() {
                    let existing = self.existing(session).await;
                    let existing =
                        existing.map_err(CliError::during("failed to fetch the existing entry"))?;
                    let before = existing.svid_values.unwrap_or_default();
                    entry.svid_values = self.fields.svid_values.applied_to(before);
                }
                Spool::of(&entry, session.host())?
            }
            path => data::entries(path, session.host())?,
        };
        super::check_expiry(&entries, session.host())?;
        super::svid_values::check_dns_names(&entries, true, session).await?;
        super::warn_of_selectors(&entries, session)?;
        let mut client = client(session).await?;
        let sent = parts::send(session, entries, async |session, entries| {
            let sets_values = entries.iter().any(|entry| entry.svid_values.is_some());
            let mut request = self.fields.request(BatchUpdateEntryRequest {
                entries: entries.clone(),
                input_mask: sets_values.then_some(ALL_FIELDS),
                output_mask: None,
            });
            if !session.host().is_spire_server {
                let value = AsciiMetadataValue::from_static("true");
                request
                    .metadata_mut()
                    .insert("chancery-report-removals", value);
            }
            let call = client.batch_update_entry(request);
            let results = session.call(call).await?.results.into_iter().zip(entries);
            Ok(results
                .map(|(result, sent)| parts::written(result.status, result.entry, sent))
                .collect())
        });
        sent.await?.print(session, &pretty::UPDATED)
    }

    /// The entry of the flags. Errors and their order are SPIRE's.
    fn entry(&self) -> Result<Entry, CliError> {
        let fields = &self.fields;
        for (wrong, text) in [
            (fields.entry_id.is_empty(), "entry ID is required"),
            (
                fields.selector.is_empty(),
                "at least one selector is required",
            ),
            (fields.parent_id.is_empty(), "a parent ID is required"),
            (fields.spiffe_id.is_empty(), "a SPIFFE ID is required"),
        ] {
            if wrong {
                return Err(CliError::Flags(text));
            }
        }
        fields.check_ttls()?;
        let parent_id = filter::id("parent ID", &fields.parent_id)?;
        let spiffe_id = filter::id("SPIFFE ID", &fields.spiffe_id)?;
        fields.entry(spiffe_id, parent_id, None)
    }

    async fn existing(&self, session: &mut Session<'_, '_>) -> Result<Entry, CliError> {
        let mut client = client(session).await?;
        let call = client.get_entry(request(GetEntryRequest {
            id: self.fields.entry_id.clone(),
            output_mask: None,
        }));
        session.call(call).await
    }

    /// The attributes of the flags. The API replaces them together, so if only one flag is given,
    /// the other attribute is read from the existing entry.
    async fn attributes(
        &self,
        session: &mut Session<'_, '_>,
    ) -> Result<Option<AdditionalAttributes>, CliError> {
        let (prefetch, jti) = (self.disable_x509_svid_prefetch, self.jwt_svid_include_jti);
        if prefetch.is_none() && jti.is_none() {
            return Ok(None);
        }
        let existing = self.existing(session).await.map_err(CliError::during(
            "failed to fetch existing entry to merge additional attributes",
        ))?;
        let existing = existing.additional_attributes.unwrap_or_default();
        Ok(Some(AdditionalAttributes {
            disable_x509_svid_prefetch: prefetch.unwrap_or(existing.disable_x509_svid_prefetch),
            jwt_svid_include_jti: jti.unwrap_or(existing.jwt_svid_include_jti),
        }))
    }
}
