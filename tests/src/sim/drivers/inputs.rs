//! Lets the inputs of a replica wait for its [processor](crate::sim::environment::cpu).

use bts_core::ids::ReplicaId;
use bts_core::replica::Input;

use crate::kit::node::Node;
use crate::sim::environment::cpu::Cpu;
use crate::sim::world::World;

impl World {
    /// Lets the inputs of a replica take time from now on. `per_mille` is its speed, in thousandths
    /// of the full speed.
    pub fn limit_cpu(&mut self, id: ReplicaId, per_mille: u64) {
        let cpu = &mut self.node(id).cpu;
        cpu.get_or_insert_with(|| Cpu::new(per_mille)).per_mille = per_mille;
    }

    /// Queues an input for the processor of a replica. Returns it instead if it need not wait.
    pub(crate) fn await_cpu(&mut self, id: ReplicaId, input: Input) -> Option<Input> {
        let now_us = self.now_us();
        let node = self.replicas.get_mut(&id).filter(|node| node.alive);
        let Some(cpu) = node.and_then(|node| node.cpu.as_mut()) else {
            return Some(input);
        };
        let input = cpu.add(now_us, input);
        if !cpu.is_planned {
            self.plan_cpu(id);
        }
        input
    }

    fn cpu(&mut self, id: ReplicaId) -> &mut Cpu {
        self.node(id).cpu.as_mut().expect("it has queued an input")
    }

    fn plan_cpu(&mut self, id: ReplicaId) {
        let (now_us, cpu) = (self.now_us(), self.cpu(id));
        cpu.is_planned = true;
        let wait_us = cpu.busy_until_us.saturating_sub(now_us);
        self.after(wait_us, move |world| world.serve_next(id));
    }

    /// Passes the next input to a replica, if its processor is free.
    fn serve_next(&mut self, id: ReplicaId) {
        let (now_us, peers) = (self.now_us(), self.configuration.size().weak_quorum());
        let timing = self.timing_of(Node::Replica(id));
        let paused_until = timing.and_then(|timing| timing.postponed(now_us));
        let cpu = self.cpu(id);
        cpu.busy_until_us = cpu.busy_until_us.max(paused_until.unwrap_or(0));
        if cpu.busy_until_us > now_us {
            return self.plan_cpu(id);
        }
        if let Some(behind) = cpu.backlog(now_us, peers) {
            self.supervise(id, behind);
        }
        let cpu = self.cpu(id);
        let Some(input) = cpu.next(now_us) else {
            cpu.is_planned = false;
            return;
        };
        let (is_tick, is_of_peer) = (
            matches!(input, Input::Tick),
            matches!(input, Input::Peer(..)),
        );
        self.supervise(id, input);
        self.cpu(id).on_served(now_us, is_tick, is_of_peer);
        self.plan_cpu(id);
    }
}
