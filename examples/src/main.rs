//! Prints the table of `examples/README.md`, one line for each example.

const README: &str = include_str!("../README.md");

fn main() {
    for row in README.lines().filter(|line| line.starts_with("| [`")) {
        let mut cells = row.split('|').skip(1);
        let name = cells.next().and_then(|link| link.split('`').nth(1));
        if let (Some(name), Some(summary)) = (name, cells.next()) {
            println!("{name:8} {}", summary.trim().replace('`', ""));
        }
    }
    println!("\nRun one with: cargo run --bin NAME");
}
