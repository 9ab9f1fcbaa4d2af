//! `api fetch jwt` and `api validate jwt`.

use anyhow::{bail, ensure};
use chancery_api::workload::{Jwtsvid, JwtsvidRequest, ValidateJwtsvidRequest};
use chancery_client::workload::{Client, ClientError};
use clap::Args;
use prost_types::value::Kind;
use serde_json::{Value, json};
use tonic::Code;

use super::{Common, bundles, json_line};
use crate::cli::print;

#[derive(Args)]
#[command(after_help = "Example:\n  chancery-agent api fetch jwt -audience db,web")]
pub(super) struct Fetch {
    #[command(flatten)]
    common: Common,
    /// Audience of the token; required. Repeat the flag or separate several with commas
    #[arg(long, value_delimiter = ',')]
    audience: Vec<String>,
    /// SPIFFE ID of the token; without it, one token for each identity
    #[arg(long = "spiffeID", value_name = "ID")]
    spiffe_id: Option<String>,
}

impl Fetch {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        ensure!(!self.audience.is_empty(), "audience must be specified");
        let mut client = self.common.connect().await?;
        let keys = self.common.within(client.jwt_bundles()).await?.bundles;
        let request = JwtsvidRequest {
            audience: self.audience,
            spiffe_id: self.spiffe_id.clone().unwrap_or_default(),
        };
        let call = async |client: &mut Client| client.jwt_svids(request).await;
        let svids = self
            .common
            .for_id(&mut client, self.spiffe_id.as_deref(), call)
            .await?
            .svids;
        if self.common.is_json() {
            let svid = |svid: &Jwtsvid| json!({"hint": svid.hint, "spiffe_id": svid.spiffe_id, "svid": svid.svid});
            let svids: Vec<_> = svids.iter().map(svid).collect();
            return print(&json_line(
                json!([{"svids": svids}, {"bundles": bundles::json(&keys)}]),
            ));
        }
        let mut text: String = svids.iter().map(text_of).collect();
        text.extend(keys.iter().map(|(id, jwks)| bundles::jwks(id, jwks)));
        print(&text)
    }
}

#[derive(Args)]
#[command(after_help = "Example:\n  chancery-agent api validate jwt -audience db -svid \"$TOKEN\"")]
pub(in crate::cli) struct Validate {
    #[command(flatten)]
    common: Common,
    /// Expected audience of the token; required
    #[arg(long, default_value = "")]
    audience: String,
    /// The token; required
    #[arg(long, default_value = "")]
    svid: String,
}

impl Validate {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        ensure!(!self.audience.is_empty(), "audience must be specified");
        ensure!(!self.svid.is_empty(), "svid must be specified");
        let mut client = self.common.connect().await?;
        let request = ValidateJwtsvidRequest {
            audience: self.audience,
            svid: self.svid,
        };
        let validated = client.validate(request);
        let validated = self.common.within(async { Ok(validated.await) }).await?;
        let valid = match validated {
            Err(ClientError::Refused(status)) if status.code() == Code::InvalidArgument => {
                bail!("SVID is not valid: {}", status.message())
            }
            validated => validated?,
        };
        let claims = json_of(valid.claims.map(Kind::StructValue));
        print(&match self.common.is_json() {
            true => json_line(json!({"claims": claims, "spiffe_id": valid.spiffe_id})),
            false => format!(
                "SVID is valid.\nSPIFFE ID : {}\nClaims    : {}",
                valid.spiffe_id,
                json_line(claims)
            ),
        })
    }
}

/// A token and its hint, for a terminal.
fn text_of(svid: &Jwtsvid) -> String {
    let mut text = format!("token({}):\n\t{}\n", svid.spiffe_id, svid.svid);
    if !svid.hint.is_empty() {
        let hint = chancery_base::printable(&svid.hint);
        text.push_str(&format!("hint({}):\n\t{hint}\n", svid.spiffe_id));
    }
    text
}

/// Converts a protobuf value to JSON. Its numbers are floats; whole ones become integers.
fn json_of(kind: Option<Kind>) -> Value {
    /// Larger floats cannot represent every integer.
    const WHOLE_MAX: f64 = 9_007_199_254_740_992.0;
    match kind {
        None | Some(Kind::NullValue(_)) => Value::Null,
        Some(Kind::BoolValue(b)) => b.into(),
        Some(Kind::StringValue(s)) => s.into(),
        #[allow(clippy::cast_possible_truncation, reason = "it is whole and in range")]
        Some(Kind::NumberValue(n)) if n.fract() == 0.0 && n.abs() <= WHOLE_MAX => (n as i64).into(),
        Some(Kind::NumberValue(n)) => n.into(),
        Some(Kind::ListValue(list)) => list.values.into_iter().map(|v| json_of(v.kind)).collect(),
        Some(Kind::StructValue(object)) => {
            let fields = object.fields.into_iter();
            Value::Object(fields.map(|(k, v)| (k, json_of(v.kind))).collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_of_hint_with_escape_sequence_is_escaped() {
        let text = text_of(&Jwtsvid {
            hint: "\x1b[2J".into(),
            ..Jwtsvid::default()
        });
        assert!(text.ends_with("\t\\u{1b}[2J\n"), "{text:?}");
    }

    #[test]
    fn json_of_a_timestamp_is_an_integer() {
        let number = |n| json_of(Some(Kind::NumberValue(n))).to_string();
        assert_eq!(number(1_766_069_742.0), "1766069742");
        assert_eq!(number(-0.5), "-0.5");
        assert_eq!(number(1e300), "1e+300");
    }
}
