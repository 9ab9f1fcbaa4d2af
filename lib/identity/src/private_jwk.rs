//! Private keys as JSON Web Keys (RFC 7518 §6.2.2, §6.3.2): the form in which workloads receive the
//! key of a WIT-SVID.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use zeroize::Zeroizing;

use crate::bundle::jwk::Jwk;
use crate::der::{DerError, Reader, tag};
use crate::key::{KeyKind, PublicKey};

/// The private members of an RSA key, in the order of RFC 8017 §A.1.2.
const RSA_MEMBERS: [&str; 6] = ["d", "p", "q", "dp", "dq", "qi"];

/// Converts an ECDSA or RSA key from PKCS#8 DER. `public_key` is its public half.
///
/// # Errors
/// [`DerError`] if it is not a key of that type.
pub fn from_pkcs8(der: &[u8], public_key: &PublicKey) -> Result<Zeroizing<String>, DerError> {
    let mut info = Reader::new(der).nested(tag::SEQUENCE)?;
    let (_version, _algorithm) = (info.integer()?, info.value(tag::SEQUENCE)?);
    let mut key = info.nested(tag::OCTET_STRING)?.nested(tag::SEQUENCE)?;
    let _version = key.integer()?;

    let public = serde_json::json!(Jwk::of(public_key)).to_string();
    // Large enough not to grow, which would leave a copy of the key in freed memory.
    let mut jwk = Zeroizing::new(String::with_capacity(public.len() + 2 * der.len() + 64));
    jwk.push_str(public.trim_end_matches('}'));
    let mut add = |name: &str, value: &[u8]| {
        jwk.extend([",\"", name, "\":\""]);
        URL_SAFE_NO_PAD.encode_string(value, &mut jwk);
        jwk.push('"');
    };
    if let KeyKind::Rsa { .. } = public_key.kind() {
        let (_modulus, _exponent) = (key.unsigned()?, key.unsigned()?);
        for name in RSA_MEMBERS {
            add(name, key.unsigned()?);
        }
    } else {
        add("d", key.contents(tag::OCTET_STRING)?);
    }
    jwk.push('}');
    Ok(jwk)
}
