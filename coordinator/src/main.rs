//! `ef-coordinator` as a file of its own. In the packages it is a name of `efctl`.

fn main() -> std::process::ExitCode {
    ef_coordinator::program::main()
}
