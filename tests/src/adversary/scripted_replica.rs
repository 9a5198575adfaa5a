//! A replica that a test controls. It records what it receives. It sends nothing, unless the test
//! provides a function that answers.

use std::fmt;
use std::sync::{Arc, Mutex};

use bts_core::ids::ReplicaId;
use bts_core::replica::{Input, Outputs};
use bts_core::time::Time;
use bts_replica::StateMachine;

use crate::kit::machine::ReplicaMachine;

/// All messages that a scripted replica received, shared with the test.
pub type Inbox = Arc<Mutex<Vec<Input>>>;

type Answer = Box<dyn FnMut(&Input, &mut Outputs) + Send>;

pub struct ScriptedReplica {
    inbox: Inbox,
    answer: Answer,
}

impl fmt::Debug for ScriptedReplica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("scripted replica")
    }
}

impl ScriptedReplica {
    /// Creates a scripted replica that sends nothing by itself, and its inbox.
    pub fn mute() -> (Self, Inbox) {
        Self::answering(|_, _| {})
    }

    /// Creates a scripted replica that answers with this function, and its inbox.
    pub fn answering(answer: impl FnMut(&Input, &mut Outputs) + Send + 'static) -> (Self, Inbox) {
        let inbox = Inbox::default();
        let replica = Self {
            inbox: Arc::clone(&inbox),
            answer: Box::new(answer),
        };
        (replica, inbox)
    }
}

impl ReplicaMachine for ScriptedReplica {}

impl StateMachine for ScriptedReplica {
    fn handle(&mut self, _now: Time, input: Input, out: &mut Outputs) {
        if let Input::Client(..) | Input::Peer(..) = input {
            (self.answer)(&input, out);
            self.inbox.lock().expect("not poisoned").push(input);
        }
    }

    fn deadline(&self) -> Option<(Time, &'static str)> {
        None
    }

    fn stream_next(&self, _peer: ReplicaId) -> u64 {
        0
    }
}
