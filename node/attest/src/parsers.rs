//! The parsers of evidence and of the clouds' responses, for the fuzz target and property tests.

use std::sync::LazyLock;

use chancery_client::attest::sshpop::certificate::HostCertificate;
use chancery_client::attest::tpm_devid::public::Public;
use chancery_client::attest::{sshpop, tpm_devid};

use crate::aws_iid::document::{Document, Signers};
use crate::aws_iid::instance::{self, Instance};
use crate::cloud::pkcs7::SignedData;
use crate::gcp_iit::token::{self, Token};

/// Runs every parser, and returns the names of those that accept the input.
///
/// # Panics
/// A parser has a bug: it panics, accepts trailing bytes, or trusts what AWS did not sign.
pub fn accepting(bytes: &[u8]) -> Vec<&'static str> {
    static AWS: LazyLock<Signers> = LazyLock::new(|| Signers::new(Vec::new()));
    let text = String::from_utf8_lossy(bytes);
    assert!(AWS.verify(bytes).is_err());
    let (certificate, public) = (HostCertificate::parse(bytes), Public::parse(bytes));
    let longer = [bytes, &[0]].concat();
    assert!(certificate.is_none() || HostCertificate::parse(&longer).is_none());
    assert!(public.is_none() || Public::parse(&longer).is_none());
    let pkcs7 = SignedData::parse(bytes)
        .and_then(|signed| Some(signed.verify(signed.signer()?.key()).is_ok()));
    let results = [
        ("ssh certificate", certificate.is_some()),
        ("ssh payload", crate::sshpop::read_payload(bytes).is_ok()),
        (
            "ssh public key",
            crate::sshpop::PublicKey::authority_from_line(&text).is_ok(),
        ),
        ("ssh private key", sshpop::is_private_key(bytes)),
        ("tpm public", public.is_some()),
        (
            "tpm certification",
            crate::tpm_devid::certified_name(bytes).is_some(),
        ),
        ("tpm response", tpm_devid::is_response(bytes)),
        ("pkcs7", pkcs7 == Some(true)),
        (
            "issuer url",
            crate::azure_imds::document::issuer_url(bytes).is_ok(),
        ),
        (
            "ec2 instance",
            Instance::parse(&text, &Document::default()).is_ok(),
        ),
        ("iam roles", instance::roles(&text).is_ok()),
        ("identity token", Token::parse(bytes).is_ok()),
        ("google keys", token::read_keys(bytes).is_ok()),
    ];
    results
        .into_iter()
        .filter_map(|(name, accepts)| accepts.then_some(name))
        .collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::{Index, select};
    use proptest::test_runner::RngSeed;

    use super::*;

    /// The fuzz target's seeds that are named after a parser.
    fn seeds() -> Vec<(&'static str, Vec<u8>)> {
        let names = [
            "ssh certificate",
            "ssh payload",
            "ssh public key",
            "ssh private key",
            "tpm public",
            "tpm certification",
            "tpm response",
            "pkcs7",
            "issuer url",
            "ec2 instance",
            "identity token",
            "google keys",
        ];
        let read = |name: &str| {
            std::fs::read(format!(
                "../../tests/fuzz/corpus/node_evidence/{}",
                name.replace(' ', "_")
            ))
        };
        names.map(|name| (name, read(name).expect("a seed"))).into()
    }

    #[test]
    fn accepting_each_seed_names_its_parser() {
        // A private key also needs its certificate.
        for (name, seed) in seeds()
            .iter()
            .filter(|(name, _)| *name != "ssh private key")
        {
            assert!(accepting(seed).contains(name), "{name}");
        }
    }

    #[test]
    fn accepting_deep_nesting_refuses_without_overflow() {
        assert!(!accepting(&b"\x30\x80".repeat(100_000)).contains(&"pkcs7"));
        assert!(!accepting(&b"<a>".repeat(100_000)).contains(&"ec2 instance"));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 2000, ..ProptestConfig::default() })]

        #[test]
        fn accepting_damaged_seed_never_panics((name, mut seed) in select(seeds()), at: Index, byte: u8) {
            let at = at.index(seed.len());
            let is_exact = ["ssh certificate", "tpm public", "pkcs7"].contains(&name);
            prop_assert!(!accepting(&seed[..at]).contains(&name) || !is_exact);
            seed[at] = byte;
            accepting(&seed);
        }
    }
}
