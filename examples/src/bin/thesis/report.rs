//! Prints our results beside those of the thesis.

use bts_examples::faults::Lie;

use crate::measure::{CHECKS, Score, Scores, Verdict};

/// The size of the thesis' cluster.
pub(crate) const REPLICAS: u32 = 5;
pub(crate) const TOLERATED: u32 = (REPLICAS - 1) / 3;

/// The two tables of the thesis: the number of faulty servers, and whether `out`, `rd` and `in`
/// were right. The wrong operations returned None. No other result of the thesis is on record.
const THESIS: [(usize, [bool; 3]); 2] = [(1, [true, true, true]), (3, [true, false, false])];

/// Our results for one kind of fault. The index of `scores` is the number of faulty replicas.
pub(crate) struct Series {
    pub(crate) lie: Lie,
    pub(crate) scores: Vec<Scores>,
}

impl Series {
    pub(crate) fn name(&self) -> &'static str {
        match self.lie {
            Lie::WrongFile => "wrong file",
            Lie::AllWin => "all win",
            Lie::AllLose => "all lose",
        }
    }
}

/// Returns the result of the thesis as a share, if it is on record.
pub(crate) fn thesis_percent(faulty: usize, check: usize) -> Option<usize> {
    let (_, are_right) = THESIS.iter().find(|(servers, _)| *servers == faulty)?;
    are_right.get(check).map(|right| 100 * usize::from(*right))
}

pub(crate) fn print_scores(scores: &Scores) {
    for (check, score) in CHECKS.iter().zip(scores) {
        println!("{check:8}{:3} %  {}", score.percent(), describe(score));
    }
}

pub(crate) fn print_tables(all: &[Series]) {
    let names = || all.iter().map(|series| series.name().to_owned());
    for (faulty, are_right) in THESIS {
        println!("{faulty} of 5 servers faulty");
        print_row("", "thesis", names());
        for (check, name) in CHECKS.iter().enumerate() {
            let thesis = match are_right.get(check) {
                Some(true) => "right",
                Some(false) => "None",
                None => "?",
            };
            let ours = all
                .iter()
                .map(|series| describe(&series.scores[faulty][check]));
            print_row(name, thesis, ours);
        }
        println!();
    }

    println!("Correct operations in % ({})", CHECKS.join(" "));
    print_row("faulty", "thesis", names());
    for faulty in 0..all[0].scores.len() {
        let thesis = shares(|check| thesis_percent(faulty, check));
        let ours = |series: &Series| shares(|check| Some(series.scores[faulty][check].percent()));
        print_row(&faulty.to_string(), &thesis, all.iter().map(ours));
    }
    println!("?: not on record. absent: rd of a tuple that nobody wrote.");

    println!("\nWhat was lost");
    for series in all {
        for (faulty, scores) in series.scores.iter().enumerate() {
            print_losses(series.name(), faulty, scores);
        }
    }
}

fn print_losses(fault: &str, faulty: usize, scores: &Scores) {
    let (mut safety, mut liveness) = (Vec::new(), Vec::new());
    for (check, score) in CHECKS.iter().zip(scores) {
        for (verdict, count) in &score.0 {
            let losses = match verdict {
                Verdict::Right => continue,
                Verdict::NoAnswer => &mut liveness,
                _ => &mut safety,
            };
            losses.push(format!("{check} {count} {}", name(*verdict)));
        }
    }
    for (property, losses) in [("safety", safety), ("liveness", liveness)] {
        if !losses.is_empty() {
            let losses = losses.join(", ");
            println!("{fault:10}  {faulty} faulty  {property:8}  {losses}");
        }
    }
}

fn print_row(head: &str, thesis: &str, ours: impl Iterator<Item = String>) {
    let ours: String = ours.map(|cell| format!(" | {cell:15}")).collect();
    println!("{head:6} | {thesis:15}{}", ours.trim_end());
}

fn shares(percent: impl Fn(usize) -> Option<usize>) -> String {
    let cell = |check| percent(check).map_or("  ?".to_owned(), |share| format!("{share:3}"));
    let cells: Vec<_> = (0..CHECKS.len()).map(cell).collect();
    cells.join(" ")
}

fn describe(score: &Score) -> String {
    let part = |(verdict, count): (&Verdict, &usize)| format!("{count} {}", name(*verdict));
    score.0.iter().map(part).collect::<Vec<_>>().join(", ")
}

fn name(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Right => "right",
        Verdict::NoAnswer => "no answer",
        Verdict::Lost => "lost",
        Verdict::FalseNone => "false None",
        Verdict::TakenTwice => "taken twice",
        Verdict::Invented => "invented",
    }
}
