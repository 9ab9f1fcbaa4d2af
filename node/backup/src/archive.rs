//! The file of a full backup: a tar archive, encrypted with age.
//!
//! Its last member is an HMAC of the names, sizes and contents of all others. Encryption alone proves nothing
//! about the writer, because it needs only a public key.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read, Write};
use std::iter::once;

use age::{DecryptError, Decryptor, Encryptor};
use anyhow::{Context as _, anyhow, bail, ensure};
use aws_lc_rs::{constant_time, hmac};
use tar::{Archive, Builder, Header};
use zeroize::Zeroizing;

use crate::{RecoveryKey, WriterKey};

/// The first bytes of the file.
pub const MAGIC: &[u8] = b"age-encryption.org/v1\n";
/// Most bytes of all members but the state, because they are kept in memory.
pub const FILES_BYTES_MAX: usize = 64 << 20;
const FILES_MAX: usize = 10_000;
/// Our header has 2 kB. The library would read one of any length.
const HEADER_BYTES_MAX: u64 = 16 << 10;
const STATE: &str = "state.backup";
const SIGNATURE: &str = "signature";
const DAMAGED: &str = "the file is damaged or incomplete; use another copy";
const FORGED: &str =
    "no server with this recovery key wrote the file: it has no valid signature. Do not use it";

/// The members beside the state, by name. A name is `FILE` or `FOLDER/FILE`.
pub type Files = BTreeMap<String, Zeroizing<Vec<u8>>>;

/// Encrypts and signs `files` and the `state_bytes` of `state`.
///
/// # Errors
/// The files pass a limit, or reading or writing fails.
pub fn write(
    out: impl Write,
    key: &WriterKey,
    files: &Files,
    state: impl Read,
    state_bytes: u64,
) -> anyhow::Result<()> {
    let bytes: usize = files.values().map(|bytes| bytes.len()).sum();
    ensure!(
        files.len() <= FILES_MAX && bytes <= FILES_BYTES_MAX,
        "a full backup has room for {FILES_MAX} files of together {FILES_BYTES_MAX} bytes beside the state"
    );
    let encryptor = Encryptor::with_recipients(once(&key.recipient()? as _))
        .map_err(|_| anyhow!("cannot encrypt for the recovery key"))?;
    let mut tar = Builder::new(encryptor.wrap_output(out)?);
    let mut mac = new_mac(&key.signing_secret);
    for (name, bytes) in files {
        ensure!(
            is_plain(name),
            "a full backup cannot have a file named {name:?}"
        );
        let size = bytes.len() as u64;
        tar.append(
            &header(name, size)?,
            Signed::new(&mut mac, name, size, &bytes[..]),
        )?;
    }
    tar.append(
        &header(STATE, state_bytes)?,
        Signed::new(&mut mac, STATE, state_bytes, state),
    )?;
    let signature = mac.sign();
    tar.append(
        &header(SIGNATURE, signature.as_ref().len() as u64)?,
        signature.as_ref(),
    )?;
    Ok(tar.into_inner()?.finish()?.flush()?)
}

/// Decrypts a file and verifies its signature. After an error, discard what was written to `state`.
///
/// # Errors
/// The file is no full backup, is damaged or forged, or belongs to another key.
pub fn read(mut input: impl Read, key: &RecoveryKey, state: impl Write) -> anyhow::Result<Files> {
    let mut start = Vec::new();
    input
        .by_ref()
        .take(HEADER_BYTES_MAX)
        .read_to_end(&mut start)?;
    ensure!(
        start.starts_with(MAGIC),
        "this is not a full backup, whose name ends with .age. A file of `chancery backup save` has only the state: \
         see docs/runbooks/back-up-and-restore.md#go-back-to-an-earlier-state"
    );
    ensure!(start.windows(5).any(|bytes| bytes == b"\n--- "), DAMAGED);
    // The library's own messages need its translations, which a development build reads from its source.
    let decrypted = Decryptor::new_buffered(BufReader::new(start.as_slice().chain(input)))
        .and_then(|decryptor| decryptor.decrypt(once(&key.0 as _)))
        .map_err(|error| match error {
            DecryptError::NoMatchingKeys => anyhow!(
                "the recovery key {} does not decrypt the file; use the key that the cluster had when it wrote the file",
                key.id()
            ),
            _ => anyhow!(DAMAGED),
        })?;
    unpack(decrypted, key, state)
}

/// [`read`] for an archive that is decrypted already.
///
/// # Errors
/// As [`read`].
pub fn unpack(input: impl Read, key: &RecoveryKey, mut state: impl Write) -> anyhow::Result<Files> {
    let mut tar = Archive::new(input);
    let mut mac = new_mac(key.signing_secret().as_ref());
    let mut files = Files::new();
    let mut room = FILES_BYTES_MAX as u64;
    let mut signature = [0; 32];
    // Without `raw`, the library would read long names of any size into memory.
    for entry in tar.entries()?.raw(true).take(FILES_MAX + 2) {
        let mut entry = entry.map_err(|_| anyhow!(DAMAGED))?;
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let size = entry.size();
        if name == SIGNATURE {
            entry.read_exact(&mut signature).context(DAMAGED)?;
            break;
        }
        let mut signed = Signed::new(&mut mac, &name, size, entry);
        if name == STATE {
            match io::copy(&mut signed, &mut state) {
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                    bail!(
                        "there is no room for the state, which has {size} bytes; set TMPDIR to a larger folder"
                    )
                }
                copied => copied.context(DAMAGED)?,
            };
            continue;
        }
        ensure!(is_plain(&name) && size <= room, FORGED);
        room -= size;
        let mut bytes = Zeroizing::new(vec![0; usize::try_from(size)?]);
        signed.read_exact(&mut bytes).context(DAMAGED)?;
        files.insert(name, bytes);
    }
    constant_time::verify_slices_are_equal(mac.sign().as_ref(), &signature)
        .map_err(|_| anyhow!(FORGED))?;
    // Only the last chunk shows that the file is complete.
    io::copy(&mut tar.into_inner(), &mut io::sink()).context(DAMAGED)?;
    Ok(files)
}

/// Whether a name stays inside the folder to which it is joined.
pub fn is_plain(name: &str) -> bool {
    name.len() < 100
        && name.splitn(2, '/').all(|part| {
            part.starts_with(|first: char| first.is_ascii_alphanumeric())
                && part
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        })
}

fn new_mac(secret: &[u8]) -> hmac::Context {
    hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, secret))
}

fn header(name: &str, size: u64) -> io::Result<Header> {
    let mut header = Header::new_gnu();
    header.set_path(name)?;
    header.set_size(size);
    header.set_mode(0o600);
    header.set_cksum();
    Ok(header)
}

/// Adds a member to the signature while it is read.
struct Signed<'a, R> {
    mac: &'a mut hmac::Context,
    contents: R,
}

impl<'a, R> Signed<'a, R> {
    fn new(mac: &'a mut hmac::Context, name: &str, size: u64, contents: R) -> Self {
        mac.update(format!("{name}\n{size}\n").as_bytes());
        Self { mac, contents }
    }
}

impl<R: Read> Read for Signed<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.contents.read(buffer)?;
        self.mac.update(&buffer[..length]);
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    fn files() -> Files {
        Files::from([("keys/a.key".to_owned(), b"secret".to_vec().into())])
    }

    fn written(key: &WriterKey, state: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        write(&mut out, key, &files(), state, state.len() as u64).unwrap();
        out
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn read_only_the_unchanged_file_is_accepted(size in 0..70_000usize, at: Index) {
            let key = RecoveryKey::generate();
            let mut file = written(&key.writer_key("c", 1), &vec![7; size]);
            let mut state = Vec::new();
            prop_assert_eq!(read(&file[..], &key, &mut state).unwrap(), files());
            prop_assert_eq!(state, vec![7; size]);
            let at = at.index(file.len());
            prop_assert!(read(&file[..at], &key, io::sink()).is_err());
            file[at] ^= 1;
            prop_assert!(read(&file[..], &key, io::sink()).is_err());
        }
    }

    #[test]
    fn read_written_with_only_the_public_key_is_refused() {
        let key = RecoveryKey::generate();
        let mut forger = key.writer_key("c", 1);
        forger.signing_secret = vec![0; 32];
        let error = read(&written(&forger, b"state")[..], &key, io::sink()).unwrap_err();
        assert_eq!(error.to_string(), FORGED);
    }

    #[test]
    fn is_plain_name_that_leaves_its_folder_is_false() {
        for name in ["", "/etc", "..", "keys/..", "keys/a/b", "keys/", "a\nb"] {
            assert!(!is_plain(name), "{name}");
        }
    }
}
