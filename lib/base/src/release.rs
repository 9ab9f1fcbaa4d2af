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
    /// The release of this program. A build between releases has the version of the last one, but already
    /// belongs to the next.
    pub const CURRENT: Self = Self { major: 0, minor: 6 };
    /// The release before [`Self::CURRENT`], and the oldest that this program works with.
    const PREVIOUS: Self = Self { major: 0, minor: 5 };

    /// The release of a version such as `0.5.0`, `0.5.0-rc1` or `0.5.0+git20270105`.
    pub fn parse(version: &str) -> Option<Self> {
        let (major, rest) = version.split_once('.')?;
        let (minor, _patch) = rest.split_once('.')?;
        Some(Self {
            major: major.parse().ok()?,
            minor: minor.parse().ok()?,
        })
    }

    /// Whether this is more than one release before this program's.
    pub fn is_too_old(self) -> bool {
        self < Self::PREVIOUS
    }
}

/// `0.5`.
impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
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
    fn version_of_the_workspace_is_the_current_or_the_previous_release() {
        let own = Release::parse(env!("CARGO_PKG_VERSION")).unwrap();
        assert!(
            [Release::PREVIOUS, Release::CURRENT].contains(&own),
            "{own}"
        );
    }

    #[test]
    fn is_too_old_allows_one_release_before_and_all_later_ones() {
        let too_old = |version| Release::parse(version).unwrap().is_too_old();
        assert!(too_old("0.4.9"));
        for version in ["0.5.0", "0.6.3", "0.10.0", "1.0.0"] {
            assert!(!too_old(version), "{version}");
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
