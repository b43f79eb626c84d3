//! The losses of shared subscriptions that `docs/internals/races.md` states. They are recognised by what was done to the mesh,
//! and for each message by itself.

use std::{collections::BTreeSet, ops::Range};

use crate::mesh::{Mesh, S, STEP, Time};

/// A mesh under load, after one step.
pub(crate) struct Moment {
    /// The number of the next message.
    loaded: u32,
    islands: Vec<usize>,
    are_running: Vec<bool>,
    /// The node to which each device is connected.
    homes: Vec<Option<usize>>,
}

impl Moment {
    pub(crate) fn of(mesh: &Mesh) -> Self {
        Self {
            loaded: mesh.loaded,
            islands: mesh.nodes.iter().map(|node| node.island).collect(),
            are_running: mesh.nodes.iter().map(|node| node.running.is_some()).collect(),
            homes: mesh.devices.iter().map(|device| device.home.filter(|_| device.is_connected)).collect(),
        }
    }

    fn nodes_with(&self, members: &[usize]) -> BTreeSet<usize> {
        members.iter().filter_map(|member| *self.homes.get(*member)?).collect()
    }

    fn is_cut_off(&self, node: usize) -> bool {
        self.islands.iter().any(|island| *island != self.islands[node])
    }
}

/// The numbers of the messages that the group of `members` may lose silently.
pub(crate) fn may_be_lost(moments: &[Moment], members: &[usize]) -> Vec<Range<u32>> {
    let around = |at: usize, before: Time, after: Time| {
        let [before, after] = [before, after].map(|time| time.div_ceil(STEP) as usize);
        moments[at.saturating_sub(before)].loaded..moments[(at + after).min(moments.len() - 1)].loaded
    };
    let mut numbers = Vec::new();
    let mut has_had_members = BTreeSet::<usize>::new();
    for (at, (then, now)) in (1..).zip(moments.iter().zip(moments.iter().skip(1))) {
        let served = then.nodes_with(members);
        has_had_members.extend(&served);
        // A node that stops hands its members' sessions to a node in its reach, where they are members until they return.
        let nodes = 0..now.islands.len();
        for stopped in nodes.clone().filter(|node| then.are_running[*node] && !now.are_running[*node]) {
            if has_had_members.contains(&stopped) {
                has_had_members.extend(nodes.clone().filter(|node| now.islands[*node] == now.islands[stopped]));
            }
        }
        for node in now.nodes_with(members).difference(&served).filter(|node| now.is_cut_off(**node)) {
            // The member is told a step after its node has accepted it.
            let before = if has_had_members.contains(node) { S } else { 0 };
            numbers.push(around(at, before + 2 * STEP, 0));
            // A writer that connects in the same step sends again what was in flight when it lost its connection.
            for device in (0..then.homes.len()).filter(|it| then.homes[*it].is_none() && now.homes[*it] == Some(*node))
            {
                let lost = moments[..at].iter().rposition(|it| it.homes.get(device).is_some_and(Option::is_some));
                if let Some(lost) = lost
                    && !members.contains(&device)
                {
                    numbers.push(around(lost, 2 * STEP, STEP));
                }
            }
        }
        if now.islands != then.islands && both_sides_stop(&moments[at..]) {
            // A node with busy members decides up to 5 s late whose a message is.
            numbers.push(around(at, 5 * S, 10 * S));
        }
    }
    numbers
}

/// Whether two nodes that are apart at the first moment both stop before the partition has healed.
fn both_sides_stop(moments: &[Moment]) -> bool {
    let partition = || moments.iter().take_while(|it| it.is_cut_off(0));
    let stops = |node: &usize| partition().any(|it| !it.are_running[*node]);
    let islands = &moments[0].islands;
    (0..islands.len()).filter(stops).map(|node| islands[node]).collect::<BTreeSet<_>>().len() > 1
}
