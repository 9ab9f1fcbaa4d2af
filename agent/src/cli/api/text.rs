//! Formats certificates as SPIRE's agent does.

use std::time::Duration;

use chancery_base::printable;
use chancery_client::workload::Svid;
use chancery_identity::DerError;
use chancery_identity::x509_svid::read_validity;
use time::OffsetDateTime;

/// `Received 2 svids after 1.5ms`, and the validity of each certificate.
///
/// # Errors
/// A certificate cannot be read.
pub(super) fn svids<'a>(
    svids: &[Svid],
    federated: impl Iterator<Item = (&'a String, &'a Vec<Vec<u8>>)> + Clone,
    after: Duration,
) -> Result<String, DerError> {
    let plural = if svids.len() == 1 { "" } else { "s" };
    let mut text = format!("Received {} svid{plural} after {after:?}\n", svids.len());
    for svid in svids {
        text.push_str(&format!("\nSPIFFE ID:\t\t{}\n", svid.id));
        if !svid.hint.is_empty() {
            text.push_str(&format!("Hint:\t\t\t{}\n", printable(&svid.hint)));
        }
        for (number, der) in svid.chain.iter().enumerate() {
            let name = match number {
                0 => "SVID".to_owned(),
                _ => format!("Intermediate #{number}"),
            };
            text.push_str(&validity(&name, der)?);
        }
        text.push_str(&roots("", &svid.roots)?);
        for (trust_domain, ders) in federated.clone() {
            text.push_str(&roots(&format!("[{trust_domain}] "), ders)?);
        }
    }
    text.push('\n');
    Ok(text)
}

/// Two lines for each root, each starting with `label`.
///
/// # Errors
/// A certificate cannot be read.
pub(super) fn roots(label: &str, ders: &[Vec<u8>]) -> Result<String, DerError> {
    let line = |(n, der): (usize, &Vec<u8>)| validity(&format!("{label}CA #{}", n + 1), der);
    ders.iter().enumerate().map(line).collect()
}

fn validity(name: &str, der: &[u8]) -> Result<String, DerError> {
    let (after, until) = read_validity(der)?;
    Ok(format!(
        "{name} Valid After:\t{}\n{name} Valid Until:\t{}\n",
        date(after),
        date(until)
    ))
}

/// A time in Go's default format.
pub(super) fn date(unix_s: i64) -> String {
    match OffsetDateTime::from_unix_timestamp(unix_s) {
        Ok(at) => {
            let (hour, minute, second) = at.to_hms();
            format!("{} {hour:02}:{minute:02}:{second:02} +0000 UTC", at.date())
        }
        Err(_) => format!("{unix_s} s after 1970"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn date_matches_the_format_of_go() {
        assert_eq!(date(1_766_069_742), "2025-12-18 14:55:42 +0000 UTC");
        assert_eq!(date(i64::MAX), format!("{} s after 1970", i64::MAX));
    }
}
