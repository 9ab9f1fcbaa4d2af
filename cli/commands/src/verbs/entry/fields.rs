//! The common flags of `entry create` and `entry update`.

use chancery_admin_client::error::CliError;
use chancery_admin_client::session::request;
use chancery_api::spire::api::types::{Entry, Spiffeid, entry::AdditionalAttributes};
use clap::Args;
use tonic::metadata::AsciiMetadataValue;

use super::svid_values::SvidValueFlags;
use crate::filter;
use crate::verbs::department::ESTATE;

/// The fields of an entry, or a file with entries.
#[derive(Debug, Args)]
pub(super) struct Fields {
    /// Entry ID; an update needs it or -data. By default the server chooses one for a new entry
    #[arg(
        long = "entryID",
        value_name = "ID",
        default_value = "",
        hide_default_value = true
    )]
    pub(super) entry_id: String,
    /// SPIFFE ID of the entry's parent; required, except with -data or for a node alias
    #[arg(
        long = "parentID",
        value_name = "ID",
        default_value = "",
        hide_default_value = true
    )]
    pub(super) parent_id: String,
    /// SPIFFE ID that the workload gets; required without -data
    #[arg(
        long = "spiffeID",
        value_name = "ID",
        default_value = "",
        hide_default_value = true
    )]
    pub(super) spiffe_id: String,
    /// Lifetime of X.509-SVIDs, in seconds or such as 1h; 0 takes the server's default
    #[arg(long = "x509SVIDTTL", value_name = "DURATION", value_parser = chancery_cli::seconds_or_number::<i64>, default_value_t = 0)]
    x509_svid_ttl: i64,
    /// Lifetime of JWT-SVIDs, in seconds or such as 1h; 0 takes the server's default
    #[arg(long = "jwtSVIDTTL", value_name = "DURATION", value_parser = chancery_cli::seconds_or_number::<i64>, default_value_t = 0)]
    jwt_svid_ttl: i64,
    /// Lifetime of WIT-SVIDs, in seconds or such as 1h; 0 takes the server's default
    #[arg(long = "witSVIDTTL", value_name = "DURATION", value_parser = chancery_cli::seconds_or_number::<i64>, default_value_t = 0)]
    wit_svid_ttl: i64,
    /// File with registration JSON, in place of the other flags; - reads standard input
    #[arg(
        long,
        value_name = "FILE",
        default_value = "",
        hide_default_value = true
    )]
    pub(super) data: String,
    /// A selector, type:value; may be repeated. At least one is required without -data
    #[arg(long, value_name = "SELECTOR")]
    pub(super) selector: Vec<String>,
    /// Also writes an entry that gives a department's editors further rights, another team's host or another team's namespace
    #[arg(long)]
    force: bool,
    /// SPIFFE ID of a trust domain to federate with; may be repeated
    #[arg(long = "federatesWith", value_name = "ID")]
    federates_with: Vec<String>,
    /// Federates with every trust domain of the estate: that of the root, and those of isolated departments
    #[arg(long = "federatesWithEstate")]
    federates_with_estate: bool,
    /// Allows workloads with this SPIFFE ID to administer the cluster
    #[arg(long)]
    admin: bool,
    /// Agents write the SVID to an SVID store instead of serving it to workloads
    #[arg(long = "storeSVID")]
    store_svid: bool,
    /// Marks the entry as a downstream server's, which may then request CA certificates
    #[arg(long)]
    downstream: bool,
    /// When the entry expires, in seconds since the Unix epoch; 0 means never
    #[arg(long = "entryExpiry", value_name = "UNIX-TIME", default_value_t = 0)]
    entry_expiry: i64,
    /// A DNS name for the SVIDs; may be repeated
    #[arg(long, value_name = "NAME")]
    pub(super) dns: Vec<String>,
    #[command(flatten)]
    pub(super) svid_values: SvidValueFlags,
    /// What the SVID is for, so that a workload with several SVIDs can choose one
    #[arg(
        long,
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true
    )]
    hint: String,
}

impl Fields {
    /// The request that writes entries.
    pub(super) fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = request(message);
        if self.force {
            let value = AsciiMetadataValue::from_static("true");
            request.metadata_mut().insert("chancery-force", value);
        }
        request
    }

    /// The trust domains to federate with.
    pub(super) fn federates_with(&self) -> Vec<String> {
        let estate = self.federates_with_estate.then(|| ESTATE.to_owned());
        self.federates_with.iter().cloned().chain(estate).collect()
    }

    /// Rejects negative lifetimes.
    pub(super) fn check_ttls(&self) -> Result<(), CliError> {
        if self.x509_svid_ttl < 0 {
            return Err(CliError::Flags("a positive x509-SVID TTL is required"));
        }
        if self.jwt_svid_ttl < 0 {
            return Err(CliError::Flags("a positive JWT-SVID TTL is required"));
        }
        if self.wit_svid_ttl < 0 {
            return Err(CliError::Flags("a positive WIT-SVID TTL is required"));
        }
        Ok(())
    }

    /// The entry of the flags.
    pub(super) fn entry(
        &self,
        spiffe_id: Spiffeid,
        parent_id: Spiffeid,
        attributes: Option<AdditionalAttributes>,
    ) -> Result<Entry, CliError> {
        let ttl = |what, value| i32::try_from(value).map_err(|_| CliError::Range { what, value });
        let x509_svid_ttl = ttl("X509 SVID TTL", self.x509_svid_ttl)?;
        let jwt_svid_ttl = ttl("JWT SVID TTL", self.jwt_svid_ttl)?;
        let wit_svid_ttl = ttl("WIT SVID TTL", self.wit_svid_ttl)?;
        Ok(Entry {
            id: self.entry_id.clone(),
            spiffe_id: Some(spiffe_id),
            parent_id: Some(parent_id),
            selectors: filter::selectors(&self.selector)?,
            x509_svid_ttl,
            federates_with: self.federates_with(),
            admin: self.admin,
            downstream: self.downstream,
            expires_at: self.entry_expiry,
            dns_names: self.dns.clone(),
            revision_number: 0,
            store_svid: self.store_svid,
            jwt_svid_ttl,
            wit_svid_ttl,
            hint: self.hint.clone(),
            created_at: 0,
            additional_attributes: attributes,
            svid_values: None,
        })
    }
}
