//! The state machine of a watch of many keys: list-and-watch, as in a Kubernetes informer. It
//! merges a listing and a stream of events. Their order does not matter, because both include the
//! version of each key.

use std::collections::{BTreeMap, VecDeque};

use bts_core::ids::PublicKey;

use crate::tuple::Field;

/// An item of [`Space::watch_keys`](crate::Space::watch_keys).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyEvent<T> {
    /// A key has this value. The renewal of a [held](super::Key::hold) key causes no event.
    #[non_exhaustive]
    Set {
        /// The full name of the key, including the prefix.
        name: String,
        /// The new value.
        value: T,
        /// The version of the value, which increases with each event of this key.
        version: u64,
        /// The client that set the value.
        author: Option<PublicKey>,
    },
    /// A key that the stream has reported was deleted, or has expired.
    #[non_exhaustive]
    Deleted {
        /// The full name of the key, including the prefix.
        name: String,
    },
    /// The events so far describe all keys with the prefix. This event follows the initial values,
    /// and each recovery from missed events.
    Synced,
}

/// One version of a key, from a listing or an event.
#[derive(Clone, Debug)]
pub(super) struct KeyUpdate {
    pub(super) name: String,
    pub(super) version: u64,
    pub(super) value: Option<Field>,
    pub(super) author: Option<PublicKey>,
    /// The holder, and when it acquired the key, in Unix milliseconds.
    pub(super) lease: Option<(PublicKey, u64)>,
}

/// The latest known version of each key, and the events that the program has not read yet.
#[derive(Debug, Default)]
pub(super) struct Mirror {
    /// Includes tombstones for deleted keys, so that a late event cannot resurrect a value.
    keys: BTreeMap<String, Known>,
    events: VecDeque<KeyEvent<Field>>,
}

#[derive(Debug)]
struct Known {
    version: u64,
    state: State,
}

#[derive(Debug, PartialEq)]
enum State {
    Deleted,
    Set,
    /// A later version with the same lease and value is a renewal.
    Held(Box<((PublicKey, u64), Field)>),
}

impl Mirror {
    /// Merges a listing of all keys, including the deleted keys that the replicas still know.
    pub(super) fn on_listing(&mut self, listed: Vec<KeyUpdate>) {
        let mut unlisted = std::mem::take(&mut self.keys);
        for update in listed {
            self.keys.extend(unlisted.remove_entry(&update.name));
            self.on_update(update);
        }
        // The replicas have garbage-collected these keys, or an operator has deleted them.
        for (name, known) in unlisted {
            if known.state != State::Deleted {
                self.events.push_back(KeyEvent::Deleted { name });
            }
        }
        self.events.push_back(KeyEvent::Synced);
    }

    /// Merges one version. Ignores a version that is not the latest.
    pub(super) fn on_update(&mut self, update: KeyUpdate) {
        let KeyUpdate {
            name,
            version,
            value,
            author,
            lease,
        } = update;
        let before = self.keys.get(&name);
        if before.is_some_and(|before| before.version >= version) {
            return;
        }
        let state = match (&value, lease) {
            (None, _) => State::Deleted,
            (Some(_), None) => State::Set,
            (Some(value), Some(lease)) => State::Held(Box::new((lease, value.clone()))),
        };
        let before = before.map_or(&State::Deleted, |before| &before.state);
        let is_change = state == State::Set || state != *before;
        self.keys.insert(name.clone(), Known { version, state });
        if is_change {
            self.events.push_back(match value {
                None => KeyEvent::Deleted { name },
                Some(value) => KeyEvent::Set {
                    name,
                    value,
                    version,
                    author,
                },
            });
        }
    }

    pub(super) fn next_event(&mut self) -> Option<KeyEvent<Field>> {
        self.events.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NAMES: [&str; 3] = ["a", "b", "c"];

    #[derive(Clone, Debug)]
    enum Step {
        /// A key gets a value or is deleted. The flag says whether the watch gets the event.
        Write(usize, Option<u8>, bool),
        /// The watch delivers one of the pending events.
        Deliver(prop::sample::Index),
        /// A checkpoint forgets the deleted keys. Pending events are lost.
        Forget,
        List,
    }

    fn step() -> impl Strategy<Value = Step> {
        let write = (0..NAMES.len(), any::<Option<u8>>(), any::<bool>());
        prop_oneof![
            4 => write.prop_map(|(key, value, is_seen)| Step::Write(key, value, is_seen)),
            3 => any::<prop::sample::Index>().prop_map(Step::Deliver),
            1 => Just(Step::Forget),
            1 => Just(Step::List),
        ]
    }

    fn update(name: &str, version: u64, value: Option<u8>) -> KeyUpdate {
        KeyUpdate {
            name: name.into(),
            version,
            value: value.map(Field::from),
            author: None,
            lease: None,
        }
    }

    /// Applies the events to the program's copy of the keys.
    fn apply(mirror: &mut Mirror, copy: &mut BTreeMap<String, (u64, Field)>) {
        while let Some(event) = mirror.next_event() {
            match event {
                KeyEvent::Set {
                    name,
                    value,
                    version,
                    ..
                } => {
                    let before = copy.insert(name, (version, value));
                    assert!(before.is_none_or(|(before, _)| before < version));
                }
                KeyEvent::Deleted { name } => assert!(copy.remove(&name).is_some()),
                KeyEvent::Synced => {}
            }
        }
    }

    proptest! {
        /// Events are lost and reordered. A loss causes a listing, as `Missed` does.
        #[test]
        fn mirror_returns_to_the_true_state(steps in prop::collection::vec(step(), 0..40)) {
            let mut mirror = Mirror::default();
            let mut stored = BTreeMap::<&str, KeyUpdate>::new();
            let mut copy = BTreeMap::new();
            let mut pending = Vec::new();
            let mut has_gap = false;
            for (version, step) in (1..).zip(steps) {
                match step {
                    Step::Write(key, value, is_seen) => {
                        let new = update(NAMES[key], version, value);
                        pending.extend(is_seen.then(|| new.clone()));
                        has_gap |= !is_seen;
                        stored.insert(NAMES[key], new);
                    }
                    Step::Deliver(_) if pending.is_empty() => {}
                    Step::Deliver(index) => mirror.on_update(pending.remove(index.index(pending.len()))),
                    Step::Forget => {
                        stored.retain(|_, key| key.value.is_some());
                        pending.clear();
                        has_gap = true;
                    }
                    Step::List => {
                        mirror.on_listing(stored.values().cloned().collect());
                        has_gap = false;
                    }
                }
                apply(&mut mirror, &mut copy);
            }
            if has_gap {
                mirror.on_listing(stored.values().cloned().collect());
            }
            pending.into_iter().rev().for_each(|late| mirror.on_update(late));
            apply(&mut mirror, &mut copy);
            let with_value = stored.into_values().filter_map(|key| Some((key.name, (key.version, key.value?))));
            prop_assert_eq!(copy, with_value.collect::<BTreeMap<_, _>>());
        }
    }

    #[test]
    fn mirror_skips_renewals() {
        let held = |version, since, value| KeyUpdate {
            lease: Some((PublicKey([1; 32]), since)),
            ..update("a", version, Some(value))
        };
        let mut mirror = Mirror::default();
        let versions = [held(1, 5, 0), held(2, 5, 0), held(3, 5, 1), held(4, 6, 1)];
        let is_reported = versions.map(|version| {
            mirror.on_update(version);
            mirror.next_event().is_some()
        });
        assert_eq!(is_reported, [true, false, true, true]);
    }
}
