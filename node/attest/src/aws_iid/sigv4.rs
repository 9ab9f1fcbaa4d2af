//! AWS Signature Version 4, for POST requests without a query.

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac;
use time::OffsetDateTime;
use url::{Position, Url};
use zeroize::Zeroizing;

use super::credentials::Credentials;

/// Adds the date, the session token and the signature to `headers`, whose names are in lower case.
pub(super) fn sign(
    credentials: &Credentials,
    (service, region): (&str, &str),
    url: &Url,
    headers: &mut Vec<(&'static str, String)>,
    body: &str,
    now: i64,
) -> Result<(), String> {
    let now = OffsetDateTime::from_unix_timestamp(now).map_err(|error| error.to_string())?;
    let day = format!(
        "{:04}{:02}{:02}",
        now.year(),
        u8::from(now.month()),
        now.day()
    );
    let moment = format!(
        "{day}T{:02}{:02}{:02}Z",
        now.hour(),
        now.minute(),
        now.second()
    );
    headers.push(("x-amz-date", moment.clone()));
    headers.extend(
        credentials
            .token
            .as_ref()
            .map(|token| ("x-amz-security-token", token.to_string())),
    );

    let mut signed: Vec<_> = headers
        .iter()
        .map(|(name, value)| (*name, value.as_str()))
        .collect();
    signed.push(("host", &url[Position::BeforeHost..Position::AfterPort]));
    signed.sort_unstable();
    let lines: Vec<_> = signed
        .iter()
        .map(|(name, value)| format!("{name}:{value}"))
        .collect();
    let names = signed
        .iter()
        .map(|(name, _)| *name)
        .collect::<Vec<_>>()
        .join(";");
    let request = format!(
        "POST\n{}\n\n{}\n\n{names}\n{}",
        url.path(),
        lines.join("\n"),
        hash(body)
    );
    let scope = format!("{day}/{region}/{service}/aws4_request");
    let message = format!("AWS4-HMAC-SHA256\n{moment}\n{scope}\n{}", hash(&request));

    let secret = Zeroizing::new([b"AWS4", credentials.secret.as_bytes()].concat());
    let signature = scope
        .split('/')
        .chain([message.as_str()])
        .fold(secret, |key, part| {
            Zeroizing::new(
                hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes())
                    .as_ref()
                    .to_vec(),
            )
        });
    let (id, signature) = (&credentials.id, hex::encode(&*signature));
    headers.push((
        "authorization",
        format!(
            "AWS4-HMAC-SHA256 Credential={id}/{scope}, SignedHeaders={names}, Signature={signature}"
        ),
    ));
    Ok(())
}

fn hash(text: &str) -> String {
    hex::encode(digest(&SHA256, text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The case `post-x-www-form-urlencoded` of AWS's test suite.
    #[test]
    fn sign_published_example_has_the_published_signature() {
        let credentials = Credentials {
            id: "AKIDEXAMPLE".into(),
            secret: "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY".to_owned().into(),
            token: None,
        };
        let url = Url::parse("https://example.amazonaws.com/").expect("a URL");
        let mut headers = vec![(
            "content-type",
            "application/x-www-form-urlencoded".to_owned(),
        )];
        sign(
            &credentials,
            ("service", "us-east-1"),
            &url,
            &mut headers,
            "Param1=value1",
            1_440_938_160,
        )
        .expect("signs");
        assert_eq!(
            headers[2].1,
            "AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/20150830/us-east-1/service/aws4_request, \
             SignedHeaders=content-type;host;x-amz-date, \
             Signature=ff11897932ad3f4e8b18135d722051e5ac45fc38421b1da7b9d196a0fe09473a"
        );
    }
}
