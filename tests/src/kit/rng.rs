//! The random numbers of simulated runs. They do not come from a library, because an update could
//! change the run of each seed. Fuzz targets take the same choices from the bytes of a fuzzer, so
//! that the fuzzer can learn which choices reach new code.

/// A source of choices: SplitMix64 (Steele, Lea and Flood 2014), or the input of a fuzzer.
#[derive(Clone, Debug)]
pub struct Rng {
    state: u64,
    input: Option<std::vec::IntoIter<u8>>,
}

impl Rng {
    pub fn new(state: u64) -> Self {
        Self { state, input: None }
    }

    /// Takes all choices from these bytes. A choice among at most 256 values uses one byte. After
    /// the last byte, every number is 0.
    pub fn from_input(bytes: &[u8]) -> Self {
        let input = Some(Vec::from(bytes).into_iter());
        Self { state: 0, input }
    }

    /// Returns whether the input of a fuzzer is used up.
    pub fn is_exhausted(&self) -> bool {
        self.input.as_ref().is_some_and(|input| input.len() == 0)
    }

    /// Returns a part of the fuzzer's input. The two bytes before the part are its length.
    pub fn chunk(&mut self) -> Vec<u8> {
        let length = self.index(1 << 16);
        self.input.iter_mut().flatten().take(length).collect()
    }

    /// Returns the rest of the fuzzer's input.
    pub fn rest(&mut self) -> Vec<u8> {
        self.input.iter_mut().flatten().collect()
    }

    /// Returns an independent sequence. A part of a run that has its own sequence can draw more
    /// numbers without affecting the other parts.
    pub fn fork(&mut self) -> Self {
        Self::new(self.number())
    }

    pub fn number(&mut self) -> u64 {
        if let Some(number) = self.read(u64::MAX) {
            return number;
        }
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number below `bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        if let Some(number) = self.read(bound.saturating_sub(1)) {
            return number.checked_rem(bound).unwrap_or(0);
        }
        ((u128::from(self.number()) * u128::from(bound)) >> 64) as u64
    }

    /// Returns a number from `low` to `high`, both included.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high.saturating_sub(low).saturating_add(1))
    }

    /// Returns a number from `low` to `high` with a probability of `per_mille` in 1000, and
    /// otherwise 0.
    pub fn sometimes(&mut self, per_mille: u64, low: u64, high: u64) -> u64 {
        if self.chance(per_mille) {
            self.between(low, high)
        } else {
            0
        }
    }

    /// Returns an index into a list of this length.
    pub fn index(&mut self, length: usize) -> usize {
        self.below(length as u64) as usize
    }

    /// Returns true with a probability of `per_mille` in 1000.
    pub fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1000) < per_mille
    }

    /// Returns true with a probability of 1 in `times`.
    pub fn once_in(&mut self, times: u64) -> bool {
        self.below(times) + 1 == times
    }

    /// Returns a random item, or `None` if there is none.
    pub fn pick<'a, T>(&mut self, among: &'a [T]) -> Option<&'a T> {
        among.get(self.index(among.len()))
    }

    pub fn one_of<T: Copy, const N: usize>(&mut self, among: [T; N]) -> T {
        among[self.index(N)]
    }

    pub fn byte(&mut self) -> u8 {
        self.below(256) as u8
    }

    pub fn bytes(&mut self) -> [u8; 32] {
        let words: [u64; 4] = std::array::from_fn(|_| self.number());
        std::array::from_fn(|i| (words[i / 8] >> (i % 8 * 8)) as u8)
    }

    /// Changes one bit.
    pub fn flip(&mut self, bytes: &mut [u8]) {
        if let Some(byte) = bytes.get_mut(self.index(bytes.len())) {
            *byte ^= 1 << self.below(8);
        }
    }

    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, self.index(last + 1));
        }
    }

    /// Reads as many bytes of the fuzzer's input as `max` has, least significant first. Returns
    /// `None` if there is no fuzzer.
    fn read(&mut self, max: u64) -> Option<u64> {
        let bytes = self.input.as_mut()?.take((max | 1).ilog(256) as usize + 1);
        Some(
            (0..)
                .zip(bytes)
                .map(|(i, byte)| u64::from(byte) << (8 * i))
                .sum(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rng_sequence_of_a_seed_is_stable() {
        let mut rng = Rng::new(7);
        assert_eq!(rng.number(), 7_191_089_600_892_374_487);
        assert_eq!(rng.below(10), 0);
    }

    #[test]
    fn rng_reads_its_choices_from_an_input() {
        let mut rng = Rng::from_input(&[13, 255, 1, 2, 1, 0, 7, 8, 9]);
        assert_eq!([10, 256, 1000].map(|bound| rng.below(bound)), [3, 255, 513]);
        assert_eq!((rng.chunk(), rng.rest()), (vec![7], vec![8, 9]));
        assert!(rng.is_exhausted() && rng.number() == 0);
    }

    #[test]
    fn rng_between_includes_both_ends() {
        let mut rng = Rng::new(1);
        let drawn: std::collections::BTreeSet<_> = (0..100).map(|_| rng.between(3, 5)).collect();
        assert_eq!(drawn.into_iter().collect::<Vec<_>>(), [3, 4, 5]);
    }
}
