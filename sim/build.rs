//! Embeds the scenarios and the saved plans, so that an installed simulator needs no checkout.

use std::fmt::Write as _;
use std::path::Path;
use std::{env, fs, io};

fn main() -> io::Result<()> {
    for (list, directory, extension) in
        [("scenarios", "../tests/scenarios", "txt"), ("regressions", "regressions", "json")]
    {
        println!("cargo::rerun-if-changed={directory}");
        let mut files =
            fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        files.retain(|file| file.extension().is_some_and(|it| it == extension));
        files.sort();
        let mut entries = String::new();
        for file in files {
            let (name, text) =
                (file.file_stem().unwrap_or_default().to_string_lossy(), fs::read_to_string(&file)?);
            writeln!(entries, "({name:?}, {text:?}),").expect("writing to a string");
        }
        let output = env::var_os("OUT_DIR").expect("cargo sets OUT_DIR");
        fs::write(Path::new(&output).join(format!("{list}.rs")), format!("&[{entries}]"))?;
    }
    Ok(())
}
