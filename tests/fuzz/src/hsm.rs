//! Targets for `chancery-hsm`: files read from disk, and PKCS#11 URIs.

use aws_lc_rs::digest::{SHA256, digest};
use chancery_hsm::disk::{KeyFileProblem, inspect};
use chancery_hsm::pkcs11::parse_record;
use chancery_hsm::{KeyRef, Pkcs11Uri, PublicKeyInfo};

/// The targets of this module.
pub const TARGETS: &[super::Target] = &[
    ("key_file", key_file),
    ("pin_record", pin_record),
    ("pkcs11_uri", pkcs11_uri),
];

/// A key file as it is, and with a corrected checksum, so that the code after the check is reached.
pub fn key_file(data: &[u8]) {
    judge(data);
    if let Some((content, checksum)) = data.split_last_chunk::<32>() {
        let mended = digest(&SHA256, content);
        if mended.as_ref() != checksum {
            assert!(inspect(data).is_err(), "the checksum was not checked");
            judge(&[content, mended.as_ref()].concat());
        }
    }
}

fn judge(data: &[u8]) {
    let judged = inspect(data);
    assert_eq!(inspect(data), judged);
    let Ok(facts) = judged else { return };
    assert!((1..=KeyRef::LABEL_BYTES_MAX).contains(&facts.key.label.len()));
    let public = PublicKeyInfo::from_spki_der(&facts.public.spki_der);
    assert_eq!(public, Some(facts.public));
    // A shorter or longer file is not a key file.
    for bytes in [0, 1, data.len() / 2, data.len() - 1] {
        assert_eq!(inspect(&data[..bytes]), Err(KeyFileProblem::Torn { bytes }));
    }
    let longer = [data, &[0]].concat();
    assert_eq!(inspect(&longer), Err(KeyFileProblem::Trailing { bytes: 1 }));
}

/// A PKCS#11 URI: no value is empty, a PIN file is absolute, and a PIN is never accepted.
pub fn pkcs11_uri(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let Ok(uri) = text.parse::<Pkcs11Uri>() else {
        return;
    };
    let values = [uri.label, uri.serial, uri.manufacturer, uri.model];
    assert!(values.iter().flatten().all(|value| !value.is_empty()));
    assert!(uri.pin_file.is_none_or(|file| file.is_absolute()));
    assert!(format!("{text};pin-value=1").parse::<Pkcs11Uri>().is_err());
}

/// A record of tried PINs: a truncated record is invalid, so that it counts as a try.
pub fn pin_record(data: &[u8]) {
    let Some(tried) = parse_record(data) else {
        return;
    };
    assert!(tried.len() <= 16);
    for (n, one) in tried.iter().enumerate() {
        assert!(one.serial.len() <= 64);
        let said = one.said.as_deref().unwrap_or_default();
        assert!(said.len() <= 64 && said.bytes().all(|byte| (b' '..=b'~').contains(&byte)));
        assert!(tried[..n].iter().all(|other| other.serial != one.serial));
    }
    if let Some((_, shorter)) = data.split_last() {
        assert!(shorter.is_empty() || parse_record(shorter).is_none());
    }
}
