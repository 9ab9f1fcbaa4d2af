//! The address of a store, of a folder in it, or of an object.

use std::fmt;
use std::str::FromStr;

use url::Url;

const FORMS: &str =
    "write s3://BUCKET/FOLDER for Amazon S3, or https://HOST/BUCKET/FOLDER for another store";

/// `s3://BUCKET/PATH` or `https://HOST/BUCKET/PATH`, perhaps with `?region=NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub(super) endpoint: Option<String>,
    pub(super) bucket: String,
    /// Without a slash at either end.
    pub(super) path: String,
    pub(super) region: Option<String>,
}

impl Address {
    /// Whether a text is meant as an address, and not as the name of a file.
    pub fn is_meant(text: &str) -> bool {
        ["s3://", "https://", "http://"]
            .iter()
            .any(|scheme| text.starts_with(scheme))
    }

    /// The folder that it is in.
    #[must_use]
    pub fn parent(&self) -> Self {
        let path = self.path.rsplit_once('/').map_or("", |(folder, _)| folder);
        Self {
            path: path.to_owned(),
            ..self.clone()
        }
    }

    /// Whether it names one object.
    pub fn is_object(&self) -> bool {
        super::Name::of_path(&self.path).is_some()
    }
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let url = Url::parse(text)
            .ok()
            .filter(|_| Self::is_meant(text))
            .ok_or(format!("is no address of a store; {FORMS}"))?;
        if !url.username().is_empty() || url.password().is_some() {
            return Err(
                "must not contain credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
                    .into(),
            );
        }
        let mut region = None;
        for (key, value) in url.query_pairs() {
            if key != "region" || !is_plain(&value) {
                return Err("may have only the parameter ?region=NAME".into());
            }
            region = Some(value.into_owned());
        }
        let endpoint = (url.scheme() != "s3").then(|| url.origin().ascii_serialization());
        let bucket = url.host_str().filter(|_| endpoint.is_none());
        let mut parts = bucket
            .into_iter()
            .chain(url.path().split('/'))
            .filter(|part| !part.is_empty());
        if !parts.clone().all(is_plain) || url.fragment().is_some() {
            return Err("may have only letters, digits, dots, hyphens and underscores in its bucket and folders".into());
        }
        let bucket = parts
            .next()
            .ok_or(format!("names no bucket; {FORMS}"))?
            .to_owned();
        Ok(Self {
            endpoint,
            bucket,
            path: Vec::from_iter(parts).join("/"),
            region,
        })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}/{}/{}",
            self.endpoint.as_deref().unwrap_or("s3:/"),
            self.bucket,
            self.path
        )?;
        self.region
            .iter()
            .try_for_each(|region| write!(f, "?region={region}"))
    }
}

fn is_plain(part: &str) -> bool {
    part.contains(|c| c != '.')
        && part
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parse_finds_the_bucket_in_both_forms_and_refuses_credentials() {
        for text in ["s3://b/x/y/?region=eu-west-1", "https://host:9000/b//x/y"] {
            let address: Address = text.parse().unwrap();
            assert_eq!(
                (address.bucket.as_str(), address.path.as_str()),
                ("b", "x/y")
            );
        }
        for text in [
            "https://host",
            "https://a:secret@host/b",
            "s3://b?token=secret",
            "/b",
            "s3://b/a b",
        ] {
            assert!(
                !text.parse::<Address>().unwrap_err().contains("secret"),
                "{text}"
            );
        }
    }

    proptest! {
        #[test]
        fn parse_any_address_is_read_again_as_written(text in r"(s3|https?)://[a-c.:/1%@]{0,12}(\?region=[a.&]{0,2})?") {
            if let Ok(address) = text.parse::<Address>() {
                prop_assert_eq!(address.to_string().parse(), Ok(address));
            }
        }
    }
}
