//! Releases of Chancery. Its programs work with those of one release before or after.

use std::fmt;

/// The metadata in which a server sends its version with each response of a `chancery.*` service.
pub const VERSION_METADATA: &str = "chancery-version";

/// The major and minor number of a version. Patch releases count as the same release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release {
    major: u32,
    minor: u32,
}

impl Release {
    /// The release of this program.
    pub const CURRENT: Self = Self {
        major: number(env!("CARGO_PKG_VERSION_MAJOR")),
        minor: number(env!("CARGO_PKG_VERSION_MINOR")),
    };

    /// The release of a version such as `0.5.0`, `0.5.0-rc1` or `0.5.0+git20270105`.
    pub fn parse(version: &str) -> Option<Self> {
        let (major, rest) = version.split_once('.')?;
        let (minor, _patch) = rest.split_once('.')?;
        Some(Self {
            major: major.parse().ok()?,
            minor: minor.parse().ok()?,
        })
    }

    /// Whether this is more than one release before `other`.
    ///
    /// The numbers do not show which release was the last before a new major version. So `2.0`
    /// accepts every `1.x`.
    pub fn is_too_old_for(self, other: Self) -> bool {
        let oldest = match other.minor.checked_sub(1) {
            Some(minor) => Self { minor, ..other },
            None => Self {
                major: other.major.saturating_sub(1),
                minor: 0,
            },
        };
        self < oldest
    }
}

/// `0.5`.
impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

const fn number(digits: &str) -> u32 {
    match u32::from_str_radix(digits, 10) {
        Ok(number) => number,
        Err(_) => panic!("cargo sets the parts of a version to numbers"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parse_ignores_the_patch_number_and_suffixes() {
        for version in ["0.5.0", "0.5.12", "0.5.0-rc1", "0.5.0+git20270105.6d53fd66"] {
            assert_eq!(Release::parse(version).unwrap().to_string(), "0.5");
        }
    }

    #[test]
    fn parse_other_text_is_none() {
        for text in ["", "5", "0.5", "v0.5.0", "chancery-0.5.0", "0.x.0"] {
            assert_eq!(Release::parse(text), None, "{text}");
        }
    }

    #[test]
    fn current_is_the_version_of_the_workspace() {
        let version = env!("CARGO_PKG_VERSION");
        assert_eq!(Release::parse(version), Some(Release::CURRENT));
    }

    #[test]
    fn is_too_old_for_allows_one_release_before_and_all_later_ones() {
        for (version, other, expected) in [
            ("0.4.9", "0.6.0", true),
            ("0.5.0", "0.6.3", false),
            ("0.6.0", "0.6.0", false),
            ("0.9.0", "0.6.0", false),
            ("0.8.0", "0.10.0", true),
            ("0.9.0", "0.10.0", false),
            ("0.9.0", "1.0.0", false),
            ("0.9.0", "1.1.0", true),
            ("0.9.0", "2.0.0", true),
            ("1.0.0", "0.9.0", false),
        ] {
            let release = Release::parse(version).unwrap();
            let is_too_old = release.is_too_old_for(Release::parse(other).unwrap());
            assert_eq!(is_too_old, expected, "{version} for {other}");
        }
    }

    proptest! {
        #[test]
        fn parse_returns_the_first_two_numbers(major: u32, minor: u32, rest in "\\PC*") {
            let version = format!("{major}.{minor}.{rest}");
            prop_assert_eq!(Release::parse(&version), Some(Release { major, minor }));
        }
    }
}
