//! Applies random edits to a job, and repeats its command after each. `BTS_EDITS` sets their number, and `BTS_SEED` the seed.
#![cfg(target_os = "linux")]

use std::collections::BTreeMap;
use std::fs;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use crate::site::{Site, stderr, stdout};

const INPUTS: usize = 5;
const MAP: &str = "bts tasks map q --job night --file {} --file model --return 'out/*' --results results -- ./program {} < inputs";
/// Shows all that belongs to its recipe. `VERSION` stands for a number.
const PROGRAM: &str = r#"#!/bin/sh
echo $1 >> "$RAN"; { echo VERSION; cat $1; ls -l $1 | cut -c 4; grep -r . model | sort; } | tee out/$1.$(cat $1)"#;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Edit {
    Add,
    Remove,
    Reorder,
    Repeat,
    ChangeFile,
    ChangeMode,
    ChangeTime,
    ChangeModel,
    ChangeProgram,
    DeleteResults,
    /// Changes the program, and kills the submitter of the first run afterwards.
    Kill,
}

use Edit::*;

const EDITS: [Edit; 11] = [
    Add,
    Remove,
    Reorder,
    Repeat,
    ChangeFile,
    ChangeMode,
    ChangeTime,
    ChangeModel,
    ChangeProgram,
    DeleteResults,
    Kill,
];

/// The versions of the program, of the model and of a file, and whether that file is executable.
type Recipe = (usize, usize, usize, bool);

#[derive(Default)]
struct Job {
    inputs: Vec<usize>,
    program: usize,
    model: usize,
    files: [(usize, bool); INPUTS],
    /// The recipe of the latest result of each occurrence of an input.
    results: BTreeMap<(usize, usize), Recipe>,
}

impl Job {
    /// Returns the script that makes the same edit on the disk. No other edit has this `version`.
    fn edit(&mut self, edit: Edit, version: usize, random: &mut StdRng) -> String {
        let position = random.random_range(..self.inputs.len());
        let input = self.inputs[position];
        let file = &mut self.files[input];
        match edit {
            Add => self.inputs.insert(position, random.random_range(..INPUTS)),
            Remove if self.inputs.len() > 1 => drop(self.inputs.remove(position)),
            Remove | Repeat => self.inputs.push(input),
            Reorder => self.inputs.shuffle(random),
            ChangeFile => {
                file.0 = version;
                return format!("echo {version} > {input}");
            }
            ChangeMode => {
                file.1 = !file.1;
                return format!("chmod {} {input}", if file.1 { "+x" } else { "-x" });
            }
            ChangeTime => return format!("touch -d @{version} {input} model/* program"),
            ChangeModel => {
                self.model = version;
                return format!("echo {version} > model/{}", random.random_range(0..3));
            }
            ChangeProgram | Kill => {
                self.program = version;
                return format!("sed 's/VERSION/{version}/' template > program");
            }
            DeleteResults => return format!("rm -r results/{input}"),
        }
        "true".into()
    }

    /// Returns the inputs that are out of date, sorted, and notes that they have run.
    fn run(&mut self) -> Vec<usize> {
        let mut out_of_date = Vec::new();
        for (occurrence, input) in self.occurrences() {
            let (version, is_executable) = self.files[input];
            let recipe = (self.program, self.model, version, is_executable);
            if self.results.insert((input, occurrence), recipe) != Some(recipe) {
                out_of_date.push(input);
            }
        }
        out_of_date.sort_unstable();
        out_of_date
    }

    /// Returns each input with its number among the equal ones, from 1.
    fn occurrences(&self) -> Vec<(usize, usize)> {
        let count = |position: usize, input| {
            self.inputs[..=position]
                .iter()
                .filter(|other| **other == input)
                .count()
        };
        let inputs = self.inputs.iter().enumerate();
        Vec::from_iter(inputs.map(|(position, input)| (count(position, *input), *input)))
    }

    /// Returns the script that runs each input locally, and compares the outputs and the files with those of the job.
    fn comparison(&self) -> String {
        let mut script = String::from("RAN=/dev/null; : > expected");
        for (occurrence, input) in self.occurrences() {
            let suffix = (occurrence > 1).then(|| format!("#{occurrence}"));
            let result = format!("results/{input}{}", suffix.unwrap_or_default());
            script += &format!(
                "; rm -rf out; mkdir out; ./program {input} | tee -a expected | cmp - {result}/stdout; diff -r out {result}/files/out"
            );
        }
        script + "; cmp expected printed"
    }
}

fn number(variable: &str, default: usize) -> usize {
    std::env::var(variable).map_or(default, |text| text.parse().expect("a number"))
}

#[test]
fn job_equals_a_local_run_after_any_edit_and_runs_nothing_untouched() {
    let site = Site::start();
    let shell = |script: &str| {
        let output = site.shell(&format!("set -e; export RAN=$PWD/ran; {script}"));
        assert!(
            output.status.success(),
            "{script}\n{}{}",
            stdout(&output),
            stderr(&output)
        );
    };
    let random = &mut StdRng::seed_from_u64(number("BTS_SEED", 1) as u64);
    fs::write(site.file("template"), PROGRAM).expect("disk space");
    shell("mkdir model; echo 0 | tee 0 1 2 3 4 model/0; cp template program; chmod +x program");
    let mut job = Job {
        inputs: vec![0, 1, 2],
        ..Job::default()
    };
    let mut edits = vec![ChangeProgram];
    for version in 1..=number("BTS_EDITS", 1 + EDITS.len()) {
        if edits.is_empty() {
            edits.extend(EDITS);
            edits.shuffle(random);
        }
        let edit = edits.remove(0);
        let editing = job.edit(edit, version, random);
        println!("{edit:?}: {editing}, with the inputs {:?}", job.inputs);
        let lines = String::from_iter(job.inputs.iter().map(|input| format!("{input}\n")));
        fs::write(site.file("inputs"), lines).expect("disk space");
        shell(&format!("{editing}; : > ran"));
        if edit == Kill {
            let pause = random.random_range(0.0..0.8);
            shell(&format!(
                "{MAP} > printed & sleep {pause}; kill -9 $! || true; wait"
            ));
        }
        shell(&format!("{MAP} > printed; {}", job.comparison()));
        let ran = fs::read_to_string(site.file("ran")).expect("it was created");
        let mut ran = Vec::from_iter(
            ran.lines()
                .map(|line| line.parse::<usize>().expect("an input")),
        );
        let mut out_of_date = job.run();
        ran.sort_unstable();
        // The tasks of the killed worker run twice.
        if edit == Kill {
            ran.dedup();
            out_of_date.dedup();
        }
        assert_eq!(out_of_date, ran);
    }
}
