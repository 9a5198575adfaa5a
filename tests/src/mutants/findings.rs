//! The results of testing a mutant. The changed program prints them, and the command `mutants` reads them, one per line.

use std::time::Duration;

/// The checks that noticed a mutant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// The directed tests that fail, and why.
    pub schedules: Vec<(String, String)>,
    /// The number of seeds until a simulated run failed, and why.
    pub seeds: Option<(u64, String)>,
    /// Number of seeds that were tried.
    pub tried: u64,
    /// The number of states until the model check failed, and why.
    pub states: Option<(u64, String)>,
    pub took: Duration,
}

impl Findings {
    /// Returns whether any check noticed the mutant.
    pub fn is_caught(&self) -> bool {
        !self.schedules.is_empty() || self.seeds.is_some() || self.states.is_some()
    }

    /// Parses one of the [`lines`](Self::lines), and adds its result.
    pub fn note(&mut self, line: &str) {
        let parts: Vec<_> = line.split('\t').collect();
        let number = |text: &str| text.parse().unwrap_or(0);
        match parts[..] {
            ["schedule", name, why] => self.schedules.push((name.to_owned(), why.to_owned())),
            ["seed", count, why] => self.seeds = Some((number(count), why.to_owned())),
            ["states", count, why] => self.states = Some((number(count), why.to_owned())),
            ["tried", count] => self.tried = number(count),
            _ => {}
        }
    }

    pub fn lines(&self) -> Vec<String> {
        let flat = |text: &str| text.replace(['\n', '\t'], " ");
        let schedules = self.schedules.iter();
        let schedules = schedules.map(|(name, why)| format!("schedule\t{name}\t{}", flat(why)));
        let seeds = self.seeds.iter();
        let seeds = seeds.map(|(count, why)| format!("seed\t{count}\t{}", flat(why)));
        let states = self.states.iter();
        let states = states.map(|(count, why)| format!("states\t{count}\t{}", flat(why)));
        let tried = format!("tried\t{}", self.tried);
        schedules
            .chain(seeds)
            .chain(states)
            .chain([tried])
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutants_findings_round_trip() {
        let findings = Findings {
            schedules: vec![("a1".to_owned(), "None\nwas wrong".to_owned())],
            seeds: Some((7, "two take requests won".to_owned())),
            tried: 7,
            states: Some((100, "disagreement".to_owned())),
            took: Duration::ZERO,
        };
        let mut heard = Findings::default();
        findings.lines().iter().for_each(|line| heard.note(line));
        assert_eq!(heard.schedules[0].1, "None was wrong");
        assert_eq!((heard.seeds, heard.tried), (findings.seeds, 7));
        assert_eq!(heard.states, findings.states);
    }
}
