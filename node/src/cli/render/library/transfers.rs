//! Tables of the standing transfers: those that also reach the nodes that come later.

use std::collections::BTreeMap;

use banyan_system::text::some_of;

use crate::{
    cli::render::{amount, one_line, peer_name, style::Style, table::table},
    views::transfers::{HolderView, TransferView, TransfersView},
};

/// Maximum number of nodes, and of choices, that a cell names.
const NAMED_MAX: usize = 3;

/// A line for each transfer.
pub(crate) fn overview(style: Style, view: &TransfersView) -> String {
    if view.transfers.is_empty() {
        return "no standing transfers; `banyan send --standing` makes one\n".to_owned();
    }
    let row = |transfer: &TransferView| {
        let mut by_state: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for node in transfer.nodes.iter().filter(|node| node.state != "deleted") {
            by_state.entry(&node.state).or_default().push(name(node));
        }
        let others = by_state.iter().map(|(state, names)| format!("{state}: {}", some_of(names, NAMED_MAX, ", ")));
        let is_standing = transfer.state == "standing";
        vec![
            one_line(&transfer.path),
            if is_standing { one_line(&some_of(&transfer.to, NAMED_MAX, ",")) } else { "withdrawn".to_owned() },
            transfer.bytes.map_or_else(|| "-".to_owned(), amount),
            sender(transfer),
            if is_standing { format!("{} of {}", transfer.have, transfer.meant) } else { "-".to_owned() },
            others.collect::<Vec<_>>().join("; "),
        ]
    };
    table(style, &["PATH", "TO", "SIZE", "SENDER", "HAVE IT", "OTHERS"], view.transfers.iter().map(row))
}

/// For each transfer, a heading and a line for each of its nodes.
pub(crate) fn in_full(style: Style, view: &TransfersView) -> String {
    let section = |transfer: &TransferView| {
        let (path, sender) = (one_line(&transfer.path), sender(transfer));
        let heading = match transfer.bytes {
            Some(bytes) => {
                let to = one_line(&some_of(&transfer.to, NAMED_MAX, ","));
                let have = format!("{} of {} nodes have it", transfer.have, transfer.meant);
                format!("{path}: {} for {to}, sent by {sender}; {have}\n", amount(bytes))
            }
            None if transfer.deletes => format!("{path}: withdrawn by {sender}; nodes delete its files\n"),
            None => format!("{path}: withdrawn by {sender}; nodes keep its files\n"),
        };
        let rows: Vec<Vec<String>> =
            transfer.nodes.iter().map(|node| vec![name(node), state(transfer, node)]).collect();
        if rows.is_empty() { heading } else { heading + &table(style, &["NODE", "STATE"], rows) }
    };
    view.transfers.iter().map(section).collect::<Vec<_>>().join("\n")
}

fn name(node: &HolderView) -> String {
    one_line(peer_name(&node.label, &node.peer_id))
}

fn sender(transfer: &TransferView) -> String {
    one_line(peer_name(&transfer.sender_label, &transfer.sender))
}

fn state(transfer: &TransferView, node: &HolderView) -> String {
    let text = match (&*node.state, &node.reason, node.bytes.zip(transfer.bytes)) {
        ("has", ..) => "has it".to_owned(),
        ("replaced", ..) => "has another transfer in its place".to_owned(),
        ("deleted", None, _) => "has no copy".to_owned(),
        ("deleted", Some(remark), _) => format!("done; {remark}"),
        (state, Some(reason), _) => format!("{state}: {reason}"),
        (state, None, Some((bytes, all))) => format!("{state}: {} of {}", amount(bytes), amount(all)),
        (state, None, None) => state.to_owned(),
    };
    one_line(&text)
}
