//! Changes the source of a package so that an environment variable can turn on each mutant.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::Path;

use super::list::{Edit, Mutant, Package};

/// A module that is added to the copy of the package. An environment variable says which rule is
/// broken.
const SWITCH: &str = r#"//! Which rule is broken on purpose.

use std::env;
use std::sync::LazyLock;

static BROKEN: LazyLock<Option<usize>> =
    LazyLock::new(|| env::var("BTS_MUTANT").ok()?.parse().ok());

pub(crate) fn is_broken(number: usize) -> bool {
    *BROKEN == Some(number)
}
"#;

/// Returns the changed files of a package in the workspace `root`, by their paths below its source.
/// The number of a mutant is its index in `mutants`.
pub fn mutated(
    root: &Path,
    package: Package,
    mutants: &[Mutant],
) -> Result<BTreeMap<String, String>, String> {
    let source = root.join(package.source());
    let numbered = mutants
        .iter()
        .enumerate()
        .filter(|mutant| mutant.1.package == package);
    let mut edits: Vec<(usize, &Edit)> = numbered
        .flat_map(|(number, mutant)| mutant.edits.iter().map(move |edit| (number, edit)))
        .collect();
    // Longer edits come first, because the code of one edit may contain that of another.
    edits.sort_by_key(|(_, Edit(_, code, _))| std::cmp::Reverse(code.len()));
    let mut files = BTreeMap::new();
    for (number, edit) in edits {
        let Edit(place, code, instead) = edit;
        let name = &mutants[number].name;
        let (file, function) = place
            .split_once(' ')
            .ok_or_else(|| format!("{name}: {place:?} names no function"))?;
        let original = fs::read_to_string(source.join(file))
            .map_err(|error| format!("{name}: {file}: {error}"))?;
        let count =
            within(&original, function).map_or(0, |body| found(&original[body], code).len());
        if count != 1 {
            return Err(format!(
                "{name}: {place} has this {count} times, not once: {code}"
            ));
        }
        let text = files.entry(file.to_owned()).or_insert(original);
        let body = within(text, function).ok_or("the function is still there")?;
        // An earlier edit puts its mutated code before the original, so the last occurrence is the
        // original.
        let last = found(&text[body.clone()], code).pop();
        let last =
            last.ok_or_else(|| format!("{name}: another mutant changes a part of {code}"))?;
        let place = body.start + last.start..body.start + last.end;
        let switched = switched(number, &text[place.clone()], instead);
        text.replace_range(place, &switched);
    }
    let library = fs::read_to_string(source.join("lib.rs")).map_err(|error| error.to_string())?;
    files.insert("lib.rs".to_owned(), library + "\nmod mutant;\n");
    files.insert("mutant.rs".to_owned(), SWITCH.to_owned());
    Ok(files)
}

fn switched(number: usize, code: &str, instead: &str) -> String {
    let choice = format!("if crate::mutant::is_broken({number}) {{ {instead} }} else {{ {code} }}");
    if code.ends_with(';') {
        choice
    } else {
        format!("({choice})")
    }
}

/// Finds a function by its name: `function` or `Type::function`.
fn within(text: &str, function: &str) -> Option<Range<usize>> {
    let (from, name) = match function.split_once("::") {
        Some((of, name)) => (text.find(&format!("\nimpl {of} {{"))?, name),
        None => (0, function),
    };
    let ends = ["(", "<"];
    let starts = ends.map(|end| text[from..].find(&format!("fn {name}{end}")));
    let at = from + starts.into_iter().flatten().min()?;
    let line = text[..at].rfind('\n')? + 1;
    let indent = text[line..].find(|c| c != ' ')?;
    let end = format!("\n{}}}", " ".repeat(indent));
    let length = text[at..].find(&end)? + end.len();
    Some(at..at + length)
}

/// Finds code, without regard to white space.
fn found(text: &str, code: &str) -> Vec<Range<usize>> {
    let dense = |text: &str| -> Vec<(usize, char)> {
        let all = text.char_indices();
        all.filter(|(_, c)| !c.is_whitespace()).collect()
    };
    let (text, code) = (dense(text), dense(code));
    let mut found = Vec::new();
    for place in text.windows(code.len().max(1)) {
        let is_here = place.iter().zip(&code).all(|(one, other)| one.1 == other.1);
        if let ([(start, _), ..], [.., (end, last)]) = (place, place)
            && is_here
        {
            found.push(*start..end + last.len_utf8());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutants_code_is_found_in_its_function_only() {
        let text = "impl A {\n    fn one(&self) {\n        a\n            .b()\n    }\n}\n\nimpl B {\n    fn one(&self) {\n        c\n    }\n}\n";
        let first = within(text, "one").expect("a function");
        assert_eq!(found(&text[first], "a.b()").len(), 1);
        let second = within(text, "B::one").expect("a method");
        assert_eq!(found(&text[second.clone()], "a.b()").len(), 0);
        assert_eq!(&text[second], "fn one(&self) {\n        c\n    }");
    }

    #[test]
    fn mutants_switch_between_original_and_mutated_code() {
        let expression = switched(3, "a > b", "false");
        let statement = switched(4, "a();", "");
        assert_eq!(
            expression,
            "(if crate::mutant::is_broken(3) { false } else { a > b })"
        );
        assert!(statement.starts_with("if ") && statement.ends_with("{ a(); }"));
    }
}
