//! PKCS#7 signed data with its content and one RSA signer (RFC 5652 §5). AWS encodes it in BER with
//! indefinite lengths, Azure in DER.

use aws_lc_rs::{digest, signature};
use chancery_client::attest::binary::{Reader, magnitude};
use chancery_identity::pki::{Certificate, SubjectKey};

use crate::evidence::verify_rsa;

const DEPTH_MAX: usize = 16;
const CERTIFICATES_MAX: usize = 8;
const CONSTRUCTED: u8 = 0x20;
const OCTET_STRING: u8 = 0x04;
const SET: u8 = 0x31;
const CONTEXT_0: u8 = 0xa0;
const SIGNED_DATA: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x07\x02";
const MESSAGE_DIGEST: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x09\x04";
/// The last number of the identifier follows.
const SHA_2: &[u8] = b"\x60\x86\x48\x01\x65\x03\x04\x02";
/// Azure names `sha256WithRSAEncryption` as the digest algorithm. The last number follows.
const PKCS_1: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x01";

/// A parsed message. Its content is available only through [`Self::verify`].
pub(crate) struct SignedData<'a> {
    content: Vec<u8>,
    certificates: Vec<&'a [u8]>,
    signer_serial: &'a [u8],
    digest_algorithm: &'a [u8],
    attributes: Option<Element<'a>>,
    signature: &'a [u8],
}

#[derive(Clone, Copy)]
struct Element<'a> {
    tag: u8,
    content: &'a [u8],
    encoded: &'a [u8],
}

impl<'a> SignedData<'a> {
    /// `None` if it is malformed, or does not have exactly one signer.
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let [kind, wrapped] = element(&mut Reader(bytes), 0)?.children()?[..] else {
            return None;
        };
        let fields = wrapped
            .children()?
            .first()
            .filter(|_| kind.content == SIGNED_DATA)?
            .children()?;
        let [_version, _digests, info, optional @ .., signers] = &fields[..] else {
            return None;
        };
        let content = info.children()?.get(1)?.children()?.first()?.octets()?;
        let certificates = match optional.iter().find(|field| field.tag == CONTEXT_0) {
            Some(all) => all.children()?.iter().map(|one| one.encoded).collect(),
            None => Vec::new(),
        };
        let [signer] = signers.children()?[..] else {
            return None;
        };
        let signer = signer.children()?;
        let [_version, id, digest_algorithm, rest @ ..] = &signer[..] else {
            return None;
        };
        let attributes = rest.first().copied().filter(|field| field.tag == CONTEXT_0);
        (certificates.len() <= CERTIFICATES_MAX).then_some(Self {
            content,
            certificates,
            signer_serial: magnitude(id.children()?.get(1)?.content),
            digest_algorithm: digest_algorithm.children()?.first()?.content,
            attributes,
            signature: rest.iter().find(|field| field.tag == OCTET_STRING)?.content,
        })
    }

    /// The certificate that the message names as its signer. Nothing vouches for it yet.
    pub(crate) fn signer(&self) -> Option<Certificate> {
        let mut parsed = self
            .certificates
            .iter()
            .filter_map(|der| Certificate::parse(der).ok());
        parsed.find(|certificate| magnitude(certificate.serial()) == self.signer_serial)
    }

    /// The content, if `key` signed it.
    pub(crate) fn verify(&self, key: &SubjectKey) -> Result<&[u8], &'static str> {
        let (hash, algorithm) = match self.digest_algorithm.split_last() {
            Some((1, SHA_2) | (11, PKCS_1)) => {
                (&digest::SHA256, &signature::RSA_PKCS1_2048_8192_SHA256)
            }
            Some((2, SHA_2) | (12, PKCS_1)) => {
                (&digest::SHA384, &signature::RSA_PKCS1_2048_8192_SHA384)
            }
            Some((3, SHA_2) | (13, PKCS_1)) => {
                (&digest::SHA512, &signature::RSA_PKCS1_2048_8192_SHA512)
            }
            _ => return Err("pkcs7: unsupported digest algorithm"),
        };
        let signed = match self.attributes {
            None => self.content.clone(),
            Some(attributes) => {
                if message_digest(attributes) != Some(digest::digest(hash, &self.content).as_ref())
                {
                    return Err("pkcs7: Message digest mismatch");
                }
                // RFC 5652 §5.4: the signature covers them with the tag of a set.
                [&[SET], &attributes.encoded[1..]].concat()
            }
        };
        match verify_rsa(key, algorithm, &signed, self.signature) {
            true => Ok(&self.content),
            false => Err("crypto/rsa: verification error"),
        }
    }
}

fn message_digest(attributes: Element<'_>) -> Option<&[u8]> {
    attributes
        .children()?
        .iter()
        .find_map(|attribute| match attribute.children()?[..] {
            [kind, values] if kind.content == MESSAGE_DIGEST => {
                Some(values.children()?.first()?.content)
            }
            _ => None,
        })
}

impl Element<'_> {
    fn children(&self) -> Option<Vec<Self>> {
        let (mut reader, mut children) = (Reader(self.content), Vec::new());
        while reader.end().is_none() {
            children.push(element(&mut reader, 0)?);
        }
        (self.tag & CONSTRUCTED != 0).then_some(children)
    }

    /// An octet string, whole or in parts.
    fn octets(&self) -> Option<Vec<u8>> {
        let parts = if self.tag == OCTET_STRING | CONSTRUCTED {
            self.children()?
        } else {
            vec![*self]
        };
        let parts = parts
            .iter()
            .map(|part| (part.tag == OCTET_STRING).then_some(part.content));
        Some(parts.collect::<Option<Vec<_>>>()?.concat())
    }
}

/// X.690 §8.1.
fn element<'a>(reader: &mut Reader<'a>, depth: usize) -> Option<Element<'a>> {
    let start = reader.0;
    let &[tag, length] = reader.take(2)? else {
        return None;
    };
    let content = match length {
        0..0x80 => reader.take(length.into())?,
        0x80 if tag & CONSTRUCTED != 0 && depth < DEPTH_MAX => {
            let first = reader.0;
            while !reader.0.starts_with(&[0, 0]) {
                element(reader, depth + 1)?;
            }
            let content = &first[..first.len() - reader.0.len()];
            reader.take(2).map(|_| content)?
        }
        0x81..=0x84 => {
            let digits = reader.take(usize::from(length - 0x80))?;
            reader.take(
                digits
                    .iter()
                    .fold(0, |sum, digit| sum << 8 | usize::from(*digit)),
            )?
        }
        _ => return None,
    };
    Some(Element {
        tag,
        content,
        encoded: &start[..start.len() - reader.0.len()],
    })
}
