//! Formats sizes for messages.

use std::fmt;

/// A number of bytes that is displayed with a readable unit, such as `34 kB`.
#[derive(Clone, Copy, Debug)]
pub struct Bytes(pub u64);

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [&str; 4] = ["kB", "MB", "GB", "TB"];
        let mut shown = self.0;
        let mut unit = "bytes";
        for larger in UNITS {
            if shown < 10_240 {
                break;
            }
            shown >>= 10;
            unit = larger;
        }
        write!(f, "{shown} {unit}")
    }
}

#[cfg(test)]
mod tests {
    use super::Bytes;

    #[test]
    fn displays_bytes_in_a_readable_unit() {
        let shown: Vec<String> =
            [0, 10_239, 10_240, 35_000, 20 << 20, u64::MAX].map(|n| Bytes(n).to_string()).into();
        assert_eq!(shown, ["0 bytes", "10239 bytes", "10 kB", "34 kB", "20 MB", "16777215 TB"]);
    }
}
