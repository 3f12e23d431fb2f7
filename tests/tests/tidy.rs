//! Repository conventions that no standard linter checks.

// The enclosing module gives all these tests the prefix `tidy::`, by which `cargo verify` runs them as a separate step.
mod tidy {
    mod citations;
    mod cycles;
    mod documents;
    mod encapsulation;
    mod hazards;
    mod invariants;
    mod modules;
    mod repository;
    mod shell_blocks;
    mod style;
}
