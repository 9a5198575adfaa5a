//! Memoizes a real replica as a finite automaton with numbered states. A state is stored as a
//! sequence of inputs that leads to it. Each input is tried once in each state.

use std::collections::HashMap;

use rustc_hash::FxBuildHasher;

use super::search::digest;

/// A state machine that can be created again, to repeat its inputs.
pub(super) trait Machine {
    type Input: PartialEq;
    type Output;

    /// Handles an input, and returns the outputs.
    fn take(&mut self, input: &Self::Input) -> Vec<Self::Output>;

    /// Returns a text that is the same for equivalent states.
    fn print(&self) -> String;
}

/// All states of a machine found so far. Outputs are stored as `E`.
pub(super) struct Automaton<M: Machine, E> {
    make: Box<dyn Fn() -> M>,
    inputs: Vec<M::Input>,
    paths: Vec<Vec<u16>>,
    numbers: HashMap<u128, u32>,
    /// For each state, the next state after each input, or [`UNTRIED`].
    arrows: Vec<Vec<u32>>,
    /// The outputs for an input in a state, if there are any.
    effects: HashMap<(u32, u16), Vec<E>, FxBuildHasher>,
}

const UNTRIED: u32 = u32::MAX;

impl<M: Machine, E: Clone> Automaton<M, E> {
    /// Creates an automaton that knows only state 0, which is that of a new machine.
    pub(super) fn new(make: impl Fn() -> M + 'static) -> Self {
        let first = digest(&make().print());
        Self {
            make: Box::new(make),
            inputs: Vec::new(),
            paths: vec![Vec::new()],
            numbers: [(first, 0)].into(),
            arrows: vec![Vec::new()],
            effects: HashMap::default(),
        }
    }

    /// Returns a machine in this state.
    pub(super) fn machine(&self, state: u32) -> M {
        self.drive(&self.paths[state as usize]).0
    }

    /// Returns the number of an input.
    pub(super) fn number(&mut self, input: M::Input) -> u16 {
        let known = self.inputs.iter().position(|known| *known == input);
        let number = known.unwrap_or(self.inputs.len());
        if known.is_none() {
            self.inputs.push(input);
        }
        u16::try_from(number).expect("few distinct inputs")
    }

    /// Returns the state after an input, and the outputs.
    pub(super) fn step(
        &mut self,
        state: u32,
        input: u16,
        effects: impl FnMut(M::Output) -> Vec<E>,
    ) -> (u32, Vec<E>) {
        let arrow = self.arrows[state as usize].get(usize::from(input));
        let next = match arrow.copied().filter(|next| *next != UNTRIED) {
            Some(next) => next,
            None => self.explore(state, input, effects),
        };
        let effects = self.effects.get(&(state, input));
        (next, effects.cloned().unwrap_or_default())
    }

    fn explore(&mut self, state: u32, input: u16, effects: impl FnMut(M::Output) -> Vec<E>) -> u32 {
        let path = [self.paths[state as usize].as_slice(), &[input]].concat();
        let (machine, outputs) = self.drive(&path);
        let new = self.paths.len() as u32;
        let next = *self.numbers.entry(digest(&machine.print())).or_insert(new);
        if next == new {
            self.paths.push(path);
            self.arrows.push(Vec::new());
        }
        let arrows = &mut self.arrows[state as usize];
        if arrows.len() <= usize::from(input) {
            arrows.resize(usize::from(input) + 1, UNTRIED);
        }
        arrows[usize::from(input)] = next;
        let effects: Vec<_> = outputs.into_iter().flat_map(effects).collect();
        if !effects.is_empty() {
            self.effects.insert((state, input), effects);
        }
        next
    }

    /// Creates a machine and repeats these inputs. Returns the machine, and its outputs for the
    /// last input.
    fn drive(&self, path: &[u16]) -> (M, Vec<M::Output>) {
        let mut machine = (self.make)();
        let mut outputs = Vec::new();
        for input in path {
            outputs = machine.take(&self.inputs[usize::from(*input)]);
        }
        (machine, outputs)
    }
}

/// Copies a `Debug` output, but leaves out the values of the fields and tuple structs with these
/// names.
pub(super) fn strip(text: &str, names: &[&str]) -> String {
    let bytes = text.as_bytes();
    let mut into = String::with_capacity(text.len());
    let (mut at, mut word) = (0, 0);
    while at < bytes.len() {
        let byte = bytes[at];
        at += 1;
        if byte.is_ascii_alphanumeric() || byte == b'_' {
            continue;
        }
        let is_hidden = matches!(byte, b':' | b'(') && names.contains(&&text[word..at - 1]);
        into.push_str(&text[word..at]);
        if is_hidden {
            at = end_of_value(bytes, at);
        }
        word = at;
    }
    into.push_str(&text[word..]);
    into
}

/// Returns the position of the comma or bracket that ends the value of a field.
fn end_of_value(bytes: &[u8], from: usize) -> usize {
    let (mut depth, mut quoted) = (0_usize, false);
    let mut at = from;
    while at < bytes.len() {
        match bytes[at] {
            b'\\' if quoted => at += 1,
            b'"' => quoted = !quoted,
            _ if quoted => {}
            b',' if depth == 0 => return at,
            b'{' | b'[' | b'(' => depth += 1,
            b'}' | b']' | b')' if depth == 0 => return at,
            b'}' | b']' | b')' => depth -= 1,
            _ => {}
        }
        at += 1;
    }
    at
}

/// Returns the names for which [`strip`] changes none of these texts.
#[cfg(test)]
pub(super) fn unused<'a>(names: &[&'a str], texts: &[String]) -> Vec<&'a str> {
    let is_unused = |name: &&&str| texts.iter().all(|text| strip(text, &[**name]) == *text);
    names.iter().filter(is_unused).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::strip;

    #[test]
    fn hidden_fields_are_left_out() {
        let text = "A { now: Time(3), b: [Lsn(1), {2: \"},\"}], due: {(1, \"]\")}, nower: 4 }";
        let print = strip(text, &["now", "due", "Lsn"]);
        assert_eq!(print, "A { now:, b: [Lsn(), {2: \"},\"}], due:, nower: 4 }");
    }
}
