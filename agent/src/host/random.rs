//! Random numbers from the kernel.

use anyhow::Context;

/// A number that nobody can guess, and not 0.
pub fn draw() -> anyhow::Result<u64> {
    let mut bytes = [0; 8];
    let mut filled = 0;
    while filled < bytes.len() {
        let flags = rustix::rand::GetRandomFlags::empty();
        filled += rustix::rand::getrandom(&mut bytes[filled..], flags).context("draw a random number")?;
    }
    Ok(u64::from_ne_bytes(bytes).max(1))
}
