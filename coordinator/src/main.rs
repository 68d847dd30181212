//! `ef-coordinator` as a separate binary. In the packages it is an alias of `efctl`.

fn main() -> std::process::ExitCode {
    ef_coordinator::cli::main()
}
