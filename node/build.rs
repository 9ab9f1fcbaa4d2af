//! Links development builds to a fixed address. They have 390,000 relocations, which take a third of the
//! time of a command, and the tests run thousands. Release builds stay position-independent.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is = |name, value| std::env::var(name).is_ok_and(|found| found == value);
    if is("PROFILE", "debug") && is("CARGO_CFG_TARGET_ENV", "gnu") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
