//! The operations of clients in random runs. Tuples consist of a text, here called their *label*,
//! and a number. In some runs they have more fields. With few labels, operations compete. In most
//! runs, the number identifies the operation that wrote a tuple.

use bts_core::client::{Op, TakeCallback};
use bts_core::content::{Attributes, NewTuple};
use bts_core::expiry::Patch;
use bts_core::ids::SpaceName;
use bts_core::limits::PATCH_BYTES_MAX;
use bts_core::template::{Pattern, Template};
use bts_core::tuple::{Field, FieldType, Tuple};

use super::rights::AccessLists;
use crate::kit::constants::{restricted, shared, trusted};
use crate::kit::keys::draw_expiry;
use crate::kit::rng::Rng;
use crate::kit::tuples::{anything, draw_rank, filler, tuple};

/// The parameters of a workload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Workload {
    /// Number of different labels.
    pub keys: u64,
    /// Operations of each client.
    pub operations: u64,
    /// A client begins an operation only while it has fewer than this many open.
    pub at_once: usize,
    /// Longest pause between two attempts of a client to begin an operation, in microseconds.
    pub think_us: u64,
    /// How many of a thousand operations are cancelled at some time.
    pub cancelled_per_mille: u64,
    /// Whether tuples may be equal.
    pub equal_tuples: bool,
    /// Whether clients use the space [`trusted`].
    pub trusted: bool,
    /// Whether clients use the space [`shared`].
    pub shared: bool,
    /// Whether clients use the space [`restricted`], in which their rights differ.
    pub restricted: bool,
    /// The access lists of entries.
    pub lists: AccessLists,
    /// How many of a thousand tuples have a TTL. Half of these have a patch.
    pub expiring_per_mille: u64,
    /// Whether most tuples have ranks, and the run ends with counts.
    pub has_ranks: bool,
    /// Fields of each tuple, at least two.
    pub fields: usize,
    /// Additional letters of each label.
    pub padding: usize,
    /// Whether there is only one tuple. Swaps move it between two labels, and each read looks for
    /// it under one label.
    pub moves_one_tuple: bool,
    pub weights: Weights,
}

/// Relative frequencies of the operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Weights {
    pub out: u64,
    /// `rdp`, `rd`.
    pub read: u64,
    /// `inp`, `in`.
    pub take: u64,
    /// `swapp`, `swap`.
    pub swap: u64,
    pub list: u64,
    /// How many of a thousand reads, takes and swaps wait.
    pub waiting_per_mille: u64,
}

impl Workload {
    pub fn draw(rng: &mut Rng) -> Self {
        let mut weights = Weights {
            out: rng.between(2, 6),
            read: rng.below(5),
            take: rng.below(6),
            swap: rng.below(6),
            list: rng.below(2),
            waiting_per_mille: rng.below(500),
        };
        weights.take += u64::from(weights.swap == 0);
        let trusted = rng.chance(800);
        Self {
            keys: if rng.chance(700) {
                rng.between(1, 2)
            } else {
                rng.between(3, 20)
            },
            operations: rng.between(2, 10),
            at_once: 1 + rng.index(3),
            think_us: rng.one_of([100, 5_000, 100_000]),
            cancelled_per_mille: rng.sometimes(300, 50, 400),
            equal_tuples: rng.chance(100),
            trusted,
            shared: !trusted || rng.chance(300),
            restricted: false,
            lists: AccessLists::default(),
            expiring_per_mille: 0,
            has_ranks: false,
            fields: 2,
            padding: 0,
            moves_one_tuple: false,
            weights,
        }
    }

    /// Draws an operation. `number` makes its tuple unique, unless `equal_tuples` is set.
    pub fn next(&self, rng: &mut Rng, number: u64) -> Op {
        if self.moves_one_tuple {
            return self.move_or_read(rng, number);
        }
        let space = self.space(rng);
        let Weights {
            out,
            read,
            take,
            swap,
            list,
            waiting_per_mille,
        } = self.weights;
        let wait = rng.chance(waiting_per_mille);
        let drawn = rng.below(out + read + take + swap + list);
        if drawn < out {
            let attributes = self.attributes(rng, number);
            return self.write(rng, space, number, attributes);
        }
        let template = self.template(rng);
        match drawn - out {
            drawn if drawn < read => Op::Read {
                space,
                template,
                wait,
            },
            // Outlines with all fields have the same history as contents.
            drawn if drawn < read + list && number.is_multiple_of(3) => Op::ListOutlines {
                space,
                template,
                after: None,
                fields: u8::MAX,
            },
            drawn if drawn < read + list => Op::List {
                space,
                template,
                after: None,
            },
            drawn => Op::Take {
                space,
                template,
                wait,
                with: if drawn - read - list < swap {
                    self.swap(rng, number)
                } else {
                    TakeCallback::any()
                },
            },
        }
    }

    fn move_or_read(&self, rng: &mut Rng, number: u64) -> Op {
        let (space, fields) = (trusted(), self.fields);
        let place = |place: u64| Field::from(format!("k{}", place % 2));
        if number == 1 {
            let new = tuple(place(0), number, fields).into();
            return Op::Out { space, new };
        }
        let mut template = anything(fields);
        if rng.chance(800) {
            template.patterns[0] = Pattern::Exact(place(number));
            let wait = false;
            return Op::Read {
                space,
                template,
                wait,
            };
        }
        let with = TakeCallback::Swap(Box::new(move |old| {
            let here = old.tuple.fields().first() == Some(&place(0));
            Some(tuple(place(u64::from(here)), number, fields).into())
        }));
        Op::Take {
            space,
            template,
            wait: false,
            with,
        }
    }

    /// Returns an `out` with these attributes.
    pub fn write(
        &self,
        rng: &mut Rng,
        space: SpaceName,
        number: u64,
        attributes: Option<Attributes>,
    ) -> Op {
        let tuple = self.tuple(rng, number);
        let new = NewTuple { tuple, attributes };
        Op::Out { space, new }
    }

    /// Draws a template.
    pub fn template(&self, rng: &mut Rng) -> Template {
        let label = self.label(rng);
        let number = match rng.below(3) {
            0 => Pattern::Typed(FieldType::Uint),
            _ => Pattern::Any,
        };
        match rng.below(4) {
            0 => anything(self.fields),
            kind => {
                let key = match kind {
                    // The prefix is that of all labels, or that of one.
                    1 => Pattern::Prefix(label[..1 + rng.index(2)].into()),
                    _ => Pattern::Exact(label.into()),
                };
                let mut template = Template::new(vec![key, number]);
                template
                    .patterns
                    .resize_with(self.fields, || match rng.below(3) {
                        0 => Pattern::Exact(filler()),
                        1 => Pattern::Typed(FieldType::Uint),
                        _ => Pattern::Any,
                    });
                template
            }
        }
    }

    pub(crate) fn space(&self, rng: &mut Rng) -> SpaceName {
        if self.restricted && rng.chance(400) {
            return restricted();
        }
        if self.trusted && (!self.shared || rng.chance(500)) {
            trusted()
        } else {
            shared()
        }
    }

    fn attributes(&self, rng: &mut Rng, number: u64) -> Option<Attributes> {
        let mut attributes = self.lists.draw(rng);
        if self.expiring_per_mille > 0 && rng.chance(self.expiring_per_mille) {
            let attributes = attributes.get_or_insert_default();
            attributes.expiry = Some(draw_expiry(rng));
            attributes.patch = rng.chance(500).then(|| Box::new(self.patch(rng, number)));
        }
        if self.has_ranks {
            attributes.get_or_insert_default().rank = draw_rank(rng);
        }
        attributes
    }

    /// Draws a patch that changes the number, and often the label.
    fn patch(&self, rng: &mut Rng, number: u64) -> Patch {
        let fields = (0..2).zip(self.tuple(rng, number + 2_000_000).0);
        let keeps_label = self.padding > PATCH_BYTES_MAX / 2 || rng.chance(300);
        Patch {
            fields: fields.skip(keeps_label.into()).collect(),
            expiry: rng.chance(500).then(|| draw_expiry(rng)),
            rank: None,
        }
    }

    fn tuple(&self, rng: &mut Rng, number: u64) -> Tuple {
        let number = if self.equal_tuples {
            number % 2
        } else {
            number
        };
        tuple(self.label(rng).into(), number, self.fields)
    }

    fn label(&self, rng: &mut Rng) -> String {
        let padding = "x".repeat(self.padding);
        format!("k{}{padding}", rng.below(self.keys))
    }

    /// Returns the function of a swap. It puts a new tuple. In some swaps it declines tuples with
    /// odd numbers.
    fn swap(&self, rng: &mut Rng, number: u64) -> TakeCallback {
        let tuple = self.tuple(rng, number + 1_000_000);
        let declines = rng.chance(150);
        let attributes = self.attributes(rng, number);
        let new = NewTuple { tuple, attributes };
        TakeCallback::Swap(Box::new(move |old| {
            let odd = matches!(old.tuple.fields().get(1), Some(Field::Int(number)) if i128::from(*number) % 2 == 1);
            (!(declines && odd)).then(|| new.clone())
        }))
    }
}
