//! The rule for PostgreSQL's page tables and huge pages.

use super::subjects::each_member;
use crate::doctor::facts::Facts;
use crate::doctor::outcome::Outcome;
use primacy_os::memory::ServerMemory;
use primacy_postgres::Bytes;

/// Bytes of page tables from which huge pages are recommended. With pages of 4 kB, 128 sessions that have each read from
/// all over 1 GB of buffers reach it.
const LARGE_PAGE_TABLES: u64 = 256 << 20;

/// Bytes of unused huge pages that are reported. Nothing else can use that memory.
const LARGE_UNUSED: u64 = 1 << 30;

/// Bytes of huge pages in use that are reported if they are not reserved.
const LARGE_SURPLUS: u64 = 256 << 20;

pub(super) fn huge_pages(facts: &Facts) -> Vec<Outcome> {
    each_member(facts, |name, _| match facts.reports.get(name).and_then(|report| report.memory.as_ref()) {
        Some(Ok(memory)) => judge(memory),
        Some(Err(reason)) => Outcome::unknown(format!("cannot measure PostgreSQL's memory: {reason}")),
        None => Outcome::skipped("PostgreSQL is stopped, or its agent does not report its memory"),
    })
}

fn judge(memory: &ServerMemory) -> Outcome {
    let tables = format!(
        "PostgreSQL's {} processes have {} of page tables",
        memory.processes,
        Bytes(memory.page_table_bytes)
    );
    let unused = memory.huge_pages_unused.saturating_mul(memory.huge_page_bytes);
    if unused >= LARGE_UNUSED {
        return unused_pages(memory, unused);
    }
    if memory.uses_huge_pages {
        return used_pages(memory, &tables);
    }
    let Some(needed) = memory.huge_pages_needed() else {
        return Outcome::skipped(format!("{tables}, and the kernel has no huge pages"));
    };
    let pages = format!("{needed} huge pages of {}", Bytes(memory.huge_page_bytes));
    if memory.page_table_bytes < LARGE_PAGE_TABLES {
        return Outcome::ok(format!("{tables}; its shared memory would need {pages}"));
    }
    Outcome::warning(
        format!("{tables}, which take memory from the cache and slow down every stop"),
        format!(
            "reserve {pages} with `sysctl vm.nr_hugepages={}` and in /etc/sysctl.d, leave huge_pages at `try`, and restart \
             PostgreSQL; `primacy doctor -v` has the other members' numbers (/usr/share/primacy/docs/operations/sizing.md)",
            memory.huge_pages_to_reserve().unwrap_or_default()
        ),
    )
}

fn used_pages(memory: &ServerMemory, tables: &str) -> Outcome {
    let pages = memory.huge_pages_taken;
    let surplus = memory.huge_pages_surplus;
    if surplus == 0 {
        return Outcome::ok(format!("{tables}, and use huge pages"));
    }
    let lack = format!("{surplus} of the {pages} huge pages in use are not reserved");
    if surplus.saturating_mul(memory.huge_page_bytes) < LARGE_SURPLUS {
        return Outcome::ok(format!("{tables}, and use huge pages; {lack}"));
    }
    Outcome::warning(
        format!("{lack}, so PostgreSQL's next start may have to do without huge pages"),
        format!(
            "run `sysctl vm.nr_hugepages={pages}`, and set that in /etc/sysctl.d (/usr/share/primacy/docs/operations/sizing.md)"
        ),
    )
}

fn unused_pages(memory: &ServerMemory, bytes: u64) -> Outcome {
    let mut remedy = format!(
        "unless a program that is stopped needs them, release them with `sysctl vm.nr_hugepages={}`, and set that in /etc/sysctl.d",
        memory.huge_pages_taken
    );
    if let Some(pages) = memory.huge_pages_to_reserve().filter(|_| !memory.uses_huge_pages) {
        remedy += &format!(
            ". To let PostgreSQL use them instead, set vm.nr_hugepages={pages} and huge_pages=try, and restart it"
        );
    }
    Outcome::warning(
        format!("{} of memory are reserved as huge pages that no program uses", Bytes(bytes)),
        format!("{remedy} (/usr/share/primacy/docs/operations/sizing.md)"),
    )
}
