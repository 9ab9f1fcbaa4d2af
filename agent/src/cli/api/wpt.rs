//! `api fetch wpt`.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use chancery_api::chancery::workload::v1::CreateProofTokenRequest;
use chancery_base::printable;
use chancery_client::workload::Client;
use chancery_identity::wpt::TTL_SECONDS_MAX;
use clap::Args;
use serde_json::json;

use super::{Common, duration, json_line};
use crate::cli::print;

#[derive(Args)]
#[command(after_help = "Example:\n  \
    chancery-agent api fetch wpt -audience https://tool.example.org/search")]
pub(super) struct Fetch {
    #[command(flatten)]
    common: Common,
    /// URL of the request, without query and fragment
    #[arg(
        long,
        value_name = "URL",
        default_value = "",
        hide_default_value = true
    )]
    audience: String,
    /// SPIFFE ID to prove (default: the first identity)
    #[arg(long = "spiffeID", value_name = "ID")]
    spiffe_id: Option<String>,
    /// Lifetime of the proof token, from 1s to 5m
    #[arg(long, default_value = "60s", value_parser = duration)]
    ttl: Duration,
}

impl Fetch {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        ensure!(!self.audience.is_empty(), "audience must be specified");
        let ttl = u32::try_from(self.ttl.as_secs()).ok();
        let ttl = ttl.filter(|ttl| (1..=TTL_SECONDS_MAX).contains(&i64::from(*ttl)));
        let request = CreateProofTokenRequest {
            audience: self.audience,
            spiffe_id: self.spiffe_id.clone().unwrap_or_default(),
            ttl: ttl.with_context(|| format!("-ttl must be from 1s to {TTL_SECONDS_MAX}s"))?,
        };
        let mut client = self.common.connect().await?;
        let call = async |client: &mut Client| client.proof_token(request).await;
        let proof = self
            .common
            .for_id(&mut client, self.spiffe_id.as_deref(), call)
            .await?;
        print(&match self.common.is_json() {
            true => json_line(json!({
                // A string, as all 64-bit integers in protobuf's JSON format.
                "expires_at": proof.expires_at.to_string(),
                "proof_token": proof.proof_token,
                "spiffe_id": proof.spiffe_id,
                "wit_svid": proof.wit_svid,
            })),
            false => format!(
                "Workload-Identity-Token: {}\nAuthorization: WPT {}\n",
                printable(&proof.wit_svid),
                printable(&proof.proof_token)
            ),
        })
    }
}
