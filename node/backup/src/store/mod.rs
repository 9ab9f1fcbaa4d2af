//! An S3-compatible store for backups and the admin log. Servers only add objects, each under a new name.

mod address;
mod connector;
mod name;

use std::io::{Read, Write};

use anyhow::{Context as _, ensure};
use futures::TryStreamExt as _;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{ObjectStore as _, ObjectStoreExt as _, RetryConfig};

pub use self::address::Address;
pub use self::name::{Kind, Name};

/// Larger objects are sent and fetched in parts of this size.
const PART_BYTES: u64 = 8 << 20;
/// Most objects below an address.
const LISTED_MAX: usize = 2_000_000;
/// How often a failed read is repeated, besides the quick attempts of the HTTP client.
const READ_RETRIES: usize = 4;

/// A connection to a store. The credentials come from the `AWS_` variables, or from the platform.
pub struct Store {
    bucket: AmazonS3,
    address: Address,
}

/// An object that a server has sent.
#[derive(Clone, Debug)]
pub struct Object {
    /// What its name says. Anybody who may write to the store can choose that.
    pub name: Name,
    /// When the store received it, in Unix milliseconds.
    pub stored_ms: i64,
    /// Its own address.
    pub address: Address,
    /// Its size.
    pub bytes: u64,
}

impl Store {
    /// For a restore, which repeats requests that fail. Does not connect yet.
    ///
    /// # Errors
    /// The variables are invalid.
    pub fn for_reading(address: &Address) -> anyhow::Result<Self> {
        Self::new(AmazonS3Builder::from_env(), address, READ_RETRIES)
    }

    /// A repeated request could write an object twice, so the sender tries again under another name.
    pub(crate) fn for_writing(address: &Address) -> anyhow::Result<Self> {
        Self::new(AmazonS3Builder::from_env(), address, 0)
    }

    fn new(
        credentials: AmazonS3Builder,
        address: &Address,
        max_retries: usize,
    ) -> anyhow::Result<Self> {
        let mut builder = credentials
            .with_bucket_name(&address.bucket)
            .with_http_connector(connector::Connector::new())
            .with_retry(RetryConfig {
                max_retries,
                ..RetryConfig::default()
            });
        if let Some(endpoint) = &address.endpoint {
            builder =
                builder.with_config(object_store::aws::AmazonS3ConfigKey::S3Endpoint, endpoint);
        }
        if let Some(region) = &address.region {
            builder = builder.with_region(region);
        }
        Ok(Self {
            bucket: builder.build()?,
            address: address.clone(),
        })
    }

    pub(crate) async fn put(&self, name: &Name, mut contents: impl Read) -> anyhow::Result<()> {
        let path = Path::parse(format!("{}/{name}", self.address.path))?;
        let mut next_part = || {
            let mut part = Vec::new();
            contents
                .by_ref()
                .take(PART_BYTES)
                .read_to_end(&mut part)
                .map(|_| part)
        };
        let mut part = next_part()?;
        if (part.len() as u64) < PART_BYTES {
            self.bucket.put(&path, part.into()).await?;
            return Ok(());
        }
        let mut upload = self.bucket.put_multipart(&path).await?;
        while !part.is_empty() {
            upload.put_part(part.into()).await?;
            part = next_part()?;
        }
        upload.complete().await?;
        Ok(())
    }

    /// The objects below the address that have the name of one of ours.
    ///
    /// # Errors
    /// The store fails, or has too many.
    pub async fn list(&self) -> anyhow::Result<Vec<Object>> {
        let prefix = Path::parse(&self.address.path)?;
        let (mut listed, mut objects) = (self.bucket.list(Some(&prefix)), Vec::new());
        while let Some(found) = listed
            .try_next()
            .await
            .with_context(|| format!("cannot list {}", self.address))?
        {
            let path = found.location.to_string();
            objects.extend(Name::of_path(&path).map(|name| Object {
                name,
                stored_ms: found.last_modified.timestamp_millis(),
                address: Address {
                    path,
                    ..self.address.clone()
                },
                bytes: found.size,
            }));
            ensure!(
                objects.len() <= LISTED_MAX,
                "{} has more than {LISTED_MAX} objects; add the cluster's ID to the address, or expire old objects",
                self.address
            );
        }
        Ok(objects)
    }

    /// Appends an object to a file.
    ///
    /// # Errors
    /// The store or the disk fails.
    pub async fn get(&self, object: &Object, mut file: impl Write) -> anyhow::Result<()> {
        let path = Path::parse(&object.address.path)?;
        for start in (0..object.bytes).step_by(usize::try_from(PART_BYTES)?) {
            let part = self
                .bucket
                .get_range(&path, start..object.bytes.min(start + PART_BYTES))
                .await;
            file.write_all(&part.with_context(|| format!("cannot fetch {}", object.address))?)?;
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::net::TcpListener;

    use super::*;

    const PATH: &str = "c/backup-1-node1-k-d-r.age";

    /// Before each answer it fails three times, which uses up the attempts of the HTTP client.
    fn failing_store(failure: &'static str, answers: [String; 2]) -> Address {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("http://{}/bucket", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for response in answers
                .iter()
                .flat_map(|answer| [failure, failure, failure, answer])
            {
                let (mut stream, _) = listener.accept().unwrap();
                BufReader::new(&stream)
                    .lines()
                    .find(|line| line.as_ref().unwrap().is_empty());
                stream.write_all(response.as_bytes()).unwrap();
            }
        });
        address.parse().unwrap()
    }

    fn response(head: &str, body: &str) -> String {
        format!(
            "HTTP/1.1 {head}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        )
    }

    #[tokio::test]
    async fn list_and_get_continue_after_errors_and_broken_connections() {
        let list = format!(
            "<ListBucketResult><Contents><Key>{PATH}</Key><Size>3</Size>\
             <LastModified>2027-01-31T12:00:00Z</LastModified></Contents></ListBucketResult>"
        );
        let part = "206 Partial Content\r\ncontent-range: bytes 0-2/3\r\netag: \"a\"\r\nlast-modified: Sun, 31 Jan 2027 12:00:00 GMT";
        for failure in [
            "HTTP/1.1 503 Slow Down\r\nconnection: close\r\ncontent-length: 0\r\n\r\n",
            "",
        ] {
            let address =
                failing_store(failure, [response("200 OK", &list), response(part, "abc")]);
            let credentials = AmazonS3Builder::new()
                .with_access_key_id("a")
                .with_secret_access_key("b");
            let store = Store::new(credentials, &address, READ_RETRIES).unwrap();
            let mut bytes = Vec::new();
            store
                .get(&store.list().await.unwrap()[0], &mut bytes)
                .await
                .unwrap();
            assert_eq!(bytes, b"abc");
        }
    }
}
