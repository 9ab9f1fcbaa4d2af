//! Whether one selector looks like a typing mistake for another.

/// Bytes that may differ: enough for `user` in place of `uid`.
const DIFFERENCE_MAX: usize = 3;

/// A difference between two selectors that is in one place. The lowest is the likeliest mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Typo {
    /// Such as the next user ID, which usually belongs to another workload.
    is_other_number: bool,
    /// Bytes that differ in more than their case.
    length: usize,
}

impl Typo {
    /// It takes linear time, so every selector of an entry can be compared with every one of a process.
    pub(crate) fn between(one: &str, other: &str) -> Option<Self> {
        if one.len().abs_diff(other.len()) > DIFFERENCE_MAX {
            return None;
        }
        let is_same = |(a, b): &(&u8, &u8)| a.eq_ignore_ascii_case(b);
        let (one, other) = (one.as_bytes(), other.as_bytes());
        let start = one.iter().zip(other).take_while(is_same).count();
        let (one, other) = (&one[start..], &other[start..]);
        let backwards = one.iter().rev().zip(other.iter().rev());
        let end = backwards.take_while(is_same).count();
        let (one, other) = (&one[..one.len() - end], &other[..other.len() - end]);
        let length = one.len().max(other.len());
        (length <= DIFFERENCE_MAX).then(|| Self {
            is_other_number: length > 0
                && one.len() == other.len()
                && one.iter().chain(other).all(u8::is_ascii_digit),
            length,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn between_orders_mistakes_and_ignores_other_selectors() {
        let typo = |text| Typo::between(text, "unix:uid:1000");
        let likeliest_first = [
            "UNIX:uid:1000",
            "unix:uid:100",
            "unix:iud:1000",
            "unix:user:1000",
            "unix:uid:1001",
        ]
        .map(|text| typo(text).expect(text));
        assert!(likeliest_first.is_sorted_by(|a, b| a < b));
        for other in [
            "",
            "unix:gid:2000",
            "k8s:ns:größe",
            "unix:uid:1000 and more",
        ] {
            assert_eq!(typo(other), None, "{other}");
        }
    }
}
