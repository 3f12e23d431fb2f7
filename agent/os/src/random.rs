//! Random numbers from the kernel.

use anyhow::Context;

/// Returns an unpredictable number other than 0.
pub fn nonzero_u64() -> anyhow::Result<u64> {
    let mut bytes = [0; 8];
    let mut filled = 0;
    while filled < bytes.len() {
        let flags = rustix::rand::GetRandomFlags::empty();
        filled += rustix::rand::getrandom(&mut bytes[filled..], flags)
            .context("could not get random bytes from the kernel")?;
    }
    Ok(u64::from_ne_bytes(bytes).max(1))
}
