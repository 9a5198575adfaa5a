//! Applies random edits to two jobs in one directory, and resumes them after each.
//! `BTS_EDITS` sets their number, and `BTS_SEED` the seed.
//!
//! The first job splits each input into pieces. The second one sends these, and returns what it has
//! seen into directories of results.
#![cfg(target_os = "linux")]

use std::collections::BTreeMap;
use std::fs;

use bts_client::{Field, Tuple};
use bts_core::template::{Pattern, Template};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use crate::site::{Outcome, Site, stderr, stdout};

const INPUTS: usize = 5;
/// Only the second job takes an input twice.
const SPLIT: &str = r#"awk '!seen[$0]++' ../inputs > ../distinct; exec bts tasks map q --job split --resume --file {} --file model \
    --return pieces/{} --return-optional notes/{} -- ./split {} < ../distinct > ../printed"#;
const JOIN: &str = r#"exec bts tasks map q --job join --resume --file pieces/{} --return 'out/*' --results results -- ./join {} < ../inputs > ../joined"#;
/// Shows all that the job sends. `VERSION` stands for a number.
const SPLIT_PROGRAM: &str = r#"#!/bin/sh
echo split $1 >> "$RAN"; read version count < $1; mkdir -p pieces/$1 notes
{ echo VERSION; cat $1; ls -l $1 | cut -c 4; grep -r . model | sort; } | tee pieces/$1/all
for n in $(seq $count); do mkdir pieces/$1/$n; echo $n > pieces/$1/$n/piece; done
[ $count = 0 ] || echo $version > notes/$1"#;
const JOIN_PROGRAM: &str = r#"#!/bin/sh
echo join $1 >> "$RAN"; grep -r . pieces/$1 | sort | tee out/$(ls pieces/$1 | wc -l)"#;
/// Prints all that a refused run must leave unchanged.
const STATE: &str = "bts --json tasks ls q --state done | grep -o '[a-z]*:[0-9a-f]\\{16\\}' | sort; find . -type f -exec cksum {} + | sort; cat $RAN";
/// What a malicious worker returns, besides the names of the outputs.
const TARGETS: [&str; 7] = [
    "split",
    "join",
    "0",
    "model/0",
    "pieces/new",
    "results",
    "new",
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Edit {
    Add,
    Remove,
    Reorder,
    Repeat,
    /// Also changes the number of pieces, and whether there is a note.
    ChangeFile,
    ChangeMode,
    ChangeTime,
    ChangeModel,
    ChangeProgram,
    DeleteOutputs,
    /// Starts again, and kills the submitter of the first run.
    Kill,
    /// Replaces all results by those of a malicious worker.
    Attack,
}

use Edit::*;

const EDITS: [Edit; 12] = [
    Add,
    Remove,
    Reorder,
    Repeat,
    ChangeFile,
    ChangeMode,
    ChangeTime,
    ChangeModel,
    ChangeProgram,
    DeleteOutputs,
    Kill,
    Attack,
];

/// The latest edit of all that the inputs share, that of the files of one input, and whether it is
/// executable.
type Recipe = (usize, usize, bool);

#[derive(Default)]
struct Jobs {
    inputs: Vec<usize>,
    common: usize,
    files: [(usize, bool); INPUTS],
    /// The recipe of the latest result of each task.
    results: BTreeMap<TaskName, Recipe>,
}

/// The job, the input, and its number among the equal ones, from 1.
type TaskName = (&'static str, usize, usize);

impl Jobs {
    /// Returns the script that makes the same edit on the disk. No other edit has this `version`.
    fn edit(&mut self, edit: Edit, version: usize, random: &mut StdRng) -> String {
        let position = random.random_range(..self.inputs.len());
        let input = self.inputs[position];
        let file = &mut self.files[input];
        let any = random.random_range(0..3);
        if edit == ChangeFile {
            file.0 = version;
        } else if matches!(edit, ChangeModel | ChangeProgram) {
            self.common = version;
        }
        match edit {
            Add => self.inputs.insert(position, random.random_range(..INPUTS)),
            Remove if self.inputs.len() > 1 => drop(self.inputs.remove(position)),
            Remove | Repeat => self.inputs.push(input),
            Reorder => self.inputs.shuffle(random),
            ChangeFile => return format!("echo {version} {any} > {input}"),
            ChangeMode => {
                file.1 = !file.1;
                return format!("chmod {} {input}", if file.1 { "+x" } else { "-x" });
            }
            ChangeTime => return format!("touch -d @{version} {input} model/* split"),
            ChangeModel => return format!("echo {version} > model/{any}"),
            ChangeProgram => return format!("sed 's/VERSION/{version}/' ../template > split"),
            DeleteOutputs => {
                self.results.remove(&("split", input, 1));
                self.results.remove(&("join", input, 1));
                return format!("rm -rf pieces/{input} notes/{input} results/{input}");
            }
            Kill | Attack => {}
        }
        "true".into()
    }

    fn recipe_of(&self, input: usize) -> Recipe {
        let (version, is_executable) = self.files[input];
        (self.common, version, is_executable)
    }

    /// Returns whether a success was made with anything else than what a run would send now.
    fn has_changed(&self) -> bool {
        let has_changed = |task: &TaskName| {
            let recipe = self.results.get(task);
            recipe.is_some_and(|recipe| *recipe != self.recipe_of(task.1))
        };
        self.tasks().iter().any(has_changed)
    }

    /// Returns what the tasks without a success log, sorted, and notes that they have run.
    fn run(&mut self) -> Vec<String> {
        let mut logged = Vec::new();
        for task @ (job, input, _) in self.tasks() {
            if self.results.insert(task, self.recipe_of(input)).is_none() {
                logged.push(format!("{job} {input}"));
            }
        }
        logged.sort_unstable();
        logged
    }

    fn tasks(&self) -> Vec<TaskName> {
        let mut tasks = Vec::new();
        for (position, input) in self.inputs.iter().enumerate() {
            let earlier = self.inputs[..position].iter();
            let occurrence = 1 + earlier.filter(|other| *other == input).count();
            tasks.extend((occurrence == 1).then_some(("split", *input, 1)));
            tasks.push(("join", *input, occurrence));
        }
        tasks
    }

    /// Returns the script that runs each input in a fresh directory, and compares the outputs with
    /// those of the jobs.
    fn comparison(&self) -> String {
        let mut script = String::from(
            "RAN=/dev/null; rm -rf ../local; mkdir ../local; cp -rp [0-9] model split join ../local; cd ../local",
        );
        for (job, input, occurrence) in self.tasks() {
            let suffix = (occurrence > 1).then(|| format!("#{occurrence}"));
            let result = format!("$LAB/results/{input}{}", suffix.unwrap_or_default());
            script += &match job {
                "split" => format!(
                    "; ./split {input} >> printed; diff -r pieces/{input} $LAB/pieces/{input}
                    if [ -e notes/{input} ]; then cmp notes/{input} $LAB/notes/{input}; else [ ! -e $LAB/notes/{input} ]; fi"
                ),
                _ => format!(
                    "; rm -rf out; mkdir out; ./join {input} | tee -a joined | cmp - {result}/stdout; diff -r out {result}/files/out"
                ),
            };
        }
        script
            + r#"; cmp printed ../printed; cmp joined ../joined; [ -z "$(find $LAB -name '.bts*')" ]"#
    }

    /// Returns the script that lists all files but the outputs of today's inputs.
    fn snapshot(&self) -> String {
        let inputs: String = self.inputs.iter().map(usize::to_string).collect();
        format!(
            "find . -type f -exec cksum {{}} + | grep -Ev ' ./(pieces|notes|results|results/failed)/[{inputs}](#[0-9]+)?(/|$)' | sort"
        )
    }
}

/// Returns the script with which bob makes a result that has any of these names, and of the
/// outputs.
fn forgery(random: &mut StdRng) -> String {
    let mut names: Vec<String> = TARGETS.iter().map(|name| (*name).into()).collect();
    for directory in ["pieces", "notes", "out"] {
        for input in 0..INPUTS {
            let endings = ["", "/evil", "/split/deep/.hidden"];
            let ending = endings.choose(random).expect("there are three");
            names.push(format!("{directory}/{input}{ending}"));
        }
    }
    names.retain(|_| random.random_bool(0.8));
    format!(
        r#"bob tasks clear evil; echo x | bob tasks push evil --return '*' --results r
        bob tasks work evil --until-empty -- sh -c 'for name; do mkdir -p $(dirname $name); echo evil > $name; done' sh {}"#,
        names.join(" ")
    )
}

/// Gives all results of alice the output of bob's task, as a worker could that ignores what it is
/// asked to return.
async fn plant_forgery(site: &Site) -> Outcome {
    const OUTPUT: usize = 11;
    let tasks_in = |queue: &str| {
        let mut patterns = vec![Pattern::Any; 16];
        patterns[0] = Pattern::Exact("task".into());
        patterns[2] = Pattern::Exact(queue.into());
        Template::new(patterns)
    };
    let bob = site.client("bob").await;
    let space = bob.space("default")?;
    let forged: Field = space.rd(tasks_in("evil")).await?.0[OUTPUT].clone();
    for task in space.rd_all(tasks_in("q")).await? {
        let forged = forged.clone();
        let replace = move |mut task: Tuple| {
            task.0[OUTPUT] = forged.clone();
            task
        };
        space.swap(Template::from(task), replace).await?;
    }
    bob.close().await;
    Ok(())
}

/// Runs a script in the directory of the jobs, and returns its output.
fn in_lab(site: &Site, script: &str) -> String {
    let script = format!("set -e; export RAN=$PWD/ran LAB=$PWD/lab; cd lab; {script}");
    let output = site.shell(&script);
    let printed = stdout(&output);
    assert!(
        output.status.success(),
        "{script}\n{printed}{}",
        stderr(&output)
    );
    printed
}

fn number(variable: &str, default: usize) -> usize {
    std::env::var(variable).map_or(default, |text| text.parse().expect("a number"))
}

#[tokio::test]
async fn resume_equals_a_local_run_or_refuses() -> Outcome {
    let site = Site::start();
    let shell = |script: &str| in_lab(&site, script);
    let random = &mut StdRng::seed_from_u64(number("BTS_SEED", 1) as u64);
    fs::create_dir(site.file("lab"))?;
    fs::write(site.file("template"), SPLIT_PROGRAM)?;
    fs::write(site.file("lab/join"), JOIN_PROGRAM)?;
    shell(
        "mkdir model; echo 0 2 | tee 0 1 2 3 4 model/0; cp ../template split; chmod +x split join",
    );
    let mut jobs = Jobs {
        inputs: vec![0, 1, 2],
        ..Jobs::default()
    };
    let mut edits = vec![ChangeProgram];
    for version in 1..=number("BTS_EDITS", 1 + EDITS.len()) {
        if edits.is_empty() {
            edits.extend(EDITS);
            edits.shuffle(random);
        }
        let edit = edits.remove(0);
        let editing = jobs.edit(edit, version, random);
        println!("{edit:?}: {editing}, with the inputs {:?}", jobs.inputs);
        let lines: String = jobs
            .inputs
            .iter()
            .map(|input| format!("{input}\n"))
            .collect();
        fs::write(site.file("inputs"), lines)?;
        let both = [SPLIT, JOIN].map(|job| format!("({job})"));
        let split = &both[0];
        if edit == Attack {
            shell(&forgery(random));
            plant_forgery(&site).await?;
            let before = shell(&jobs.snapshot());
            shell(&format!("{} || true", both.join(" || true; ")));
            assert_eq!(shell(&jobs.snapshot()), before);
        }
        shell(&format!("{editing}; : > $RAN"));
        if jobs.has_changed() {
            let before = shell(STATE);
            let refusal = shell(&format!("{split} 2>&1 || echo code $?"));
            assert!(refusal.contains("--keep-done") && refusal.ends_with("code 2\n"));
            assert_eq!(shell(STATE), before);
        }
        if jobs.has_changed() || matches!(edit, Kill | Attack) {
            shell("for job in split join; do bts tasks rm q --job $job; done");
            jobs.results.clear();
        }
        if edit == Kill {
            let pause = random.random_range(0.0..0.8);
            shell(&format!(
                "{split} & sleep {pause}; kill -9 $! || true; wait"
            ));
        }
        shell(&format!("{}; {}", both.join("; "), jobs.comparison()));
        let ran = fs::read_to_string(site.file("ran"))?;
        let mut ran: Vec<_> = ran.lines().collect();
        let mut expected = jobs.run();
        ran.sort_unstable();
        // The tasks of the killed worker run twice.
        if edit == Kill {
            ran.dedup();
            expected.dedup();
        }
        assert_eq!(expected, ran);
    }
    Ok(())
}
