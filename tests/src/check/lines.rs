//! Reads and writes files of histories, with one [`Operation`] per line as JSON. A file contains
//! any number of histories, each after a line with `# ` and its name.

use super::history::Operation;

/// A history with its name.
pub type NamedHistory = (String, Vec<Operation>);

/// Returns a history as text, after a line with its name.
pub fn write(name: &str, history: &[Operation]) -> String {
    let line =
        |operation| serde_json::to_string(operation).expect("an operation contains no map") + "\n";
    format!("# {name}\n") + &history.iter().map(line).collect::<String>()
}

/// Parses the histories in a text.
pub fn read(text: &str) -> Result<Vec<NamedHistory>, String> {
    let mut histories: Vec<NamedHistory> = Vec::new();
    for (number, text) in (1..).zip(text.lines()).filter(|(_, text)| !text.is_empty()) {
        let bad = |why: String| format!("line {number}: {why}");
        if let Some(name) = text.strip_prefix("# ") {
            histories.push((name.into(), Vec::new()));
            continue;
        }
        let operation = serde_json::from_str(text).map_err(|error| bad(error.to_string()))?;
        let last = histories.last_mut();
        last.ok_or_else(|| bad("a name must come first".into()))?
            .1
            .push(operation);
    }
    Ok(histories)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::protocol::run::Run;

    /// The runs contain malicious clients, cancelled and unanswered operations, swaps and listings.
    #[test]
    fn lines_of_simulated_histories_read_back() {
        let mut missing = vec![
            "\"None\"",
            "Open",
            "Ghost",
            "Listed",
            "\"waits\":true",
            "Replace",
        ];
        let mut text = String::new();
        let mut histories = Vec::new();
        for seed in 1..30 {
            let history = Run::new(seed).finish().0.history;
            text += &write(&format!("seed {seed}"), &history);
            histories.push((format!("seed {seed}"), history));
            missing.retain(|part| !text.contains(part));
            if missing.is_empty() && histories.len() > 1 {
                break;
            }
        }
        assert!(missing.is_empty(), "no history has {missing:?}");
        assert_eq!(read(&text).expect("they were just written"), histories);
    }

    #[test]
    fn lines_that_are_wrong_are_named() {
        let bad = read("# x\n\n{}\n").expect_err("an empty line");
        assert!(bad.starts_with("line 3: "), "{bad}");
    }
}
