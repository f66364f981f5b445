//! Writes a test for each of our declarations.

use std::error::Error;
use std::fs::File;
use std::process::Command;

fn main() -> Result<(), Box<dyn Error>> {
    for input in ["generate.py", "../gpu/ptx/abi.py", "../../crates/collective/src", "../../crates/model/src"] {
        println!("cargo::rerun-if-changed={input}");
    }

    let tests = File::create(std::env::var("OUT_DIR")? + "/tests.rs")?;
    let mut generate = Command::new("python3");
    generate.args(["-B", "generate.py"]).env("PYTHONPATH", "../gpu/ptx").stdout(tests);
    if generate.status()?.success() { Ok(()) } else { Err("generate.py has failed".into()) }
}
