//! Tables that are merged in any order, the duties that follow from them, and a simulation of a large mesh.

use std::{collections::BTreeSet, sync::Arc};

use banyan_gossip::{Ed25519Keys, Keys, MeshName, PeerId, Signed};
use proptest::prelude::*;

use super::{
    description::{Description, Permits},
    duties::Task,
    table::{REMEMBERED_S, Table},
    *,
};
use crate::{attributes::Attributes, options::TransferOptions};

/// Keys that cost no time.
struct Unchecked;

impl Keys for Unchecked {
    fn sign(&self, _: &Signed<'_>) -> [u8; 64] {
        [0; 64]
    }

    fn verify(&self, _: &PeerId, _: &Signed<'_>, _: &[u8; 64]) -> bool {
        true
    }
}

fn peer(number: usize) -> PeerId {
    PeerId::from_key_bytes(*blake3::hash(&number.to_le_bytes()).as_bytes())
}

fn mesh(name: &str) -> MeshName {
    name.parse().expect("it is a name")
}

fn signed(signer: usize, version: u64, body: Body) -> SignedRecord {
    Signer::new(peer(signer), mesh("test"), Arc::new(Unchecked)).sign(version, body).expect("it is small")
}

fn location(name: &str) -> Location {
    Location { into: Some("hub".into()), name: name.into() }
}

fn description() -> Description {
    Description::new(PackageId([7; 32]), "model".into(), &Attributes::default(), TransferOptions::default())
}

fn standing(name: &str, to: &str) -> Body {
    Body::Standing(StandingTransfer {
        location: location(name),
        to: vec![to.into()],
        package: PackageId([7; 32]),
        bytes: 1 << 30,
        description: description().id(),
        permits: Permits::default(),
        sender_label: Some("desk".into()),
        is_source_in_place: false,
    })
}

fn withdrawal(name: &str, deletes: bool) -> Body {
    Body::Withdrawn(Withdrawal { location: location(name), deletes, sender_label: None })
}

fn missed(name: &str, by: usize) -> Body {
    Body::Missed(MissedTransfer {
        location: location(name).id(),
        missed_by: vec![peer(by)],
        holders: Vec::new(),
        description: description().id(),
        permits: Permits::default(),
    })
}

fn receiver(node: usize, label: &str, noted_s: u64) -> Body {
    let names = Names { label: Some(label.into()), ..Names::default() };
    Body::Receiver(KnownReceiver { peer: peer(node), names, noted_s })
}

fn table(records: impl IntoIterator<Item = SignedRecord>) -> Table {
    let mut table = Table::default();
    table.merge(records);
    table
}

/// Lets `to` fetch what it lacks of `from`. Returns the bytes that this takes.
fn pull(to: &mut Table, from: &Table) -> usize {
    let digests = from.bucket_digests();
    let records: Vec<SignedRecord> = from.in_buckets(to.differing(&digests)).map(|it| (**it).clone()).collect();
    let bytes = digests.len() + records.iter().map(|record| record.bytes().len()).sum::<usize>();
    to.merge(records);
    bytes
}

/// The duties of node 9, which has the tag `gpu` and accepts the nodes 1 and 2, each with the version of its record.
fn duties(table: &Table) -> Vec<(u64, Task)> {
    let names = Names { tags: [("gpu".into(), String::new())].into(), ..Names::default() };
    let duties = table.duties(peer(9), &names, &|signer| [peer(1), peer(2)].contains(signer));
    duties.into_iter().map(|duty| (duty.record.version, duty.task)).collect()
}

#[test]
fn only_a_record_that_its_signer_has_made_for_this_mesh_is_read() {
    let signer = |seed, name| {
        let keys = Ed25519Keys::from_seed(&[seed; 32]);
        Signer::new(keys.peer_id(), mesh(name), Arc::new(keys))
    };
    let record = signer(1, "lab").sign(5, standing("model", "all")).expect("it is small");
    assert_eq!(signer(2, "lab").verify(record.bytes()), Some(record.clone()));
    assert_eq!(signer(2, "other").verify(record.bytes()), None);
    for at in [0, 70, record.bytes().len() - 1] {
        let mut changed = record.bytes().to_vec();
        changed[at] ^= 1;
        assert_eq!(signer(2, "lab").verify(&changed), None, "byte {at}");
    }
    let impostor = Signer::new(signer(1, "lab").me(), mesh("lab"), Arc::new(Ed25519Keys::from_seed(&[2; 32])));
    assert_eq!(
        signer(3, "lab").verify(impostor.sign(6, withdrawal("model", true)).expect("it is small").bytes()),
        None
    );
    assert_eq!(signer(1, "lab").sign(7, standing("model", &"x".repeat(RECORD_BYTES_MAX))), None);
}

#[test]
fn a_node_follows_the_latest_record_of_those_whom_it_accepts() {
    use Task::{CatchUp, Delete, Hold, Outranked, Refuse};
    let first = || signed(1, 10, standing("model", "tag:gpu"));
    for (later, expected) in [
        (signed(1, 20, standing("model", "tag:gpu")), &[(20, Hold)][..]),
        (signed(2, 20, standing("model", "tag:gpu")), &[(20, Hold)]),
        (signed(2, 20, standing("model", "all")), &[(10, Outranked), (20, Hold)]),
        (signed(2, 20, standing("model", "tag:cpu")), &[(10, Hold)]),
        (signed(2, 20, standing("other", "all")), &[(10, Hold), (20, Hold)]),
        (signed(3, 20, standing("model", "tag:gpu")), &[(10, Hold), (20, Refuse)]),
        (signed(3, 5, standing("model", "tag:gpu")), &[(10, Hold)]),
        (signed(2, 20, withdrawal("model", false)), &[]),
        (signed(2, 20, withdrawal("model", true)), &[(20, Delete)]),
        (signed(2, 5, withdrawal("model", true)), &[(10, Hold)]),
        (signed(3, 20, withdrawal("model", true)), &[(10, Hold), (20, Refuse)]),
        (signed(3, 20, withdrawal("other", true)), &[(10, Hold)]),
        (signed(2, 20, missed("model", 9)), &[(10, Hold), (20, CatchUp)]),
        (signed(2, 5, missed("model", 9)), &[(10, Hold)]),
        (signed(2, 20, missed("model", 8)), &[(10, Hold)]),
        (signed(3, 20, missed("model", 9)), &[(10, Hold)]),
        (signed(9, 20, standing("other", "all")), &[(10, Hold)]),
    ] {
        assert_eq!(duties(&table([first(), later.clone()])), expected, "{:?}", *later);
    }
}

#[test]
fn a_version_exceeds_all_known_ones_whatever_the_clock_says() {
    let now_ms = 1_800_000_000_000;
    let known = Table::default().next_version(now_ms, u16::MAX);
    let table = table([signed(1, known, standing("a", "all")), signed(3, u64::MAX, standing("b", "all"))]);
    for clock_ms in [0, now_ms, 2 * now_ms] {
        assert!((known + 1..u64::MAX / 2).contains(&table.next_version(clock_ms, 0)), "{clock_ms}");
    }
}

#[test]
fn receivers_are_remembered_for_a_while_and_replaced_by_a_successor() {
    let table = table([
        signed(1, 1, receiver(5, "pc1", 100)),
        signed(2, 2, receiver(6, "pc1", 200)),
        signed(1, 3, receiver(7, "pc2", 300)),
    ]);
    let at = |now_s| table.receivers(now_s).iter().map(|it| it.peer).collect::<Vec<_>>();
    assert_eq!([at(0), at(REMEMBERED_S + 200)], [vec![peer(7), peer(6)], vec![peer(7)]]);
}

#[test]
fn a_full_table_keeps_the_standing_transfers_that_it_had() {
    let large = |number: u64| signed(3, number, standing(&format!("junk{number}"), &"x".repeat(100_000)));
    let mut table = table([signed(1, 10, standing("model", "tag:gpu")), signed(1, 5, withdrawal("old", true))]);
    assert!(table.has_room_for(100_000));
    table.merge((100..200).map(large));
    assert!(table.iter().map(|record| record.bytes().len()).sum::<usize>() < table::TABLE_BYTES_MAX / 2);
    assert!(!table.has_room_for(100_300) && duties(&table).contains(&(10, Task::Hold)));
}

#[test]
fn a_location_is_the_same_however_it_is_written() {
    let at = |into: &str| Location { into: Some(into.into()), name: "model".into() };
    assert!(["./hub/", "hub//", "hub"].iter().all(|into| at(into).id() == location("model").id()));
    assert_eq!([at("/srv/hub/").path(), at(".").path()], ["/srv/hub/model", "model"]);
    assert!(["model", "hub/model/", "./hub/model"].iter().all(|text| at("hub").is_called(text)));
    assert!(["hub", "/hub/model", "other/model"].iter().all(|text| !at("hub").is_called(text)));
    assert!(
        at("hub").overlaps(&Location { into: None, name: "hub".into() }) && !at("hub").overlaps(&location("model2"))
    );
}

#[test]
fn the_id_of_a_description_covers_the_source_but_not_the_command() {
    let with = |change: fn(&mut TransferOptions)| {
        let mut description = description();
        change(&mut description.options);
        description.id()
    };
    assert_eq!(with(|it| (it.overwrite, it.sent_ms, it.version) = (true, Some(1), 2)), description().id());
    assert_ne!(with(|it| it.into = Some("elsewhere".into())), description().id());
    let private = Attributes { top_mode: Some(0o700), ..Attributes::default() };
    assert_ne!(
        Description::new(PackageId([7; 32]), "model".into(), &private, TransferOptions::default()).id(),
        description().id()
    );
}

/// Lets each of `tables` pull from one peer with a digest that it has not merged yet, as a node does at each tick.
/// Returns the bytes that each has received.
fn tick(tables: &mut [Arc<Table>], merged: &mut [BTreeSet<u64>], rng: &mut fastrand::Rng) -> Vec<usize> {
    let mut advertised = tables.to_vec();
    advertised.sort_by_key(|table| table.digest());
    advertised.dedup_by_key(|table| table.digest());
    // Equal tables share their memory, and so does the outcome of equal pulls.
    let mut outcomes = std::collections::BTreeMap::new();
    let pull_once = |(table, merged): (&mut Arc<Table>, &mut BTreeSet<u64>)| {
        merged.insert(table.digest());
        let news: Vec<&Arc<Table>> = advertised.iter().filter(|it| !merged.contains(&it.digest())).collect();
        let Some(from) = rng.choice(news) else { return 0 };
        merged.insert(from.digest());
        let (next, bytes) = outcomes.entry((table.digest(), from.digest())).or_insert_with(|| {
            let mut next = (**table).clone();
            let bytes = pull(&mut next, from);
            (Arc::new(next), bytes)
        });
        *table = Arc::clone(next);
        *bytes
    };
    tables.iter_mut().zip(merged).map(pull_once).collect()
}

#[test]
fn a_thousand_nodes_converge_on_a_thousand_transfers_and_then_send_nothing() {
    const NODES: usize = 1000;
    for seed in banyan_testkit::fresh_seeds(1) {
        let rng = &mut fastrand::Rng::with_seed(seed);
        let empty = Arc::new(Table::default());
        let (mut tables, mut merged) = (vec![empty; NODES], vec![BTreeSet::new(); NODES]);
        let mut settle = |tables: &mut Vec<Arc<Table>>| {
            let mut received = vec![0; NODES];
            for _ in 0..100 {
                let bytes = tick(tables, &mut merged, rng);
                if bytes.iter().all(|bytes| *bytes == 0) {
                    assert!(tables.iter().all(|table| table.digest() == tables[0].digest()));
                    return received.into_iter().max().unwrap_or(0);
                }
                received.iter_mut().zip(bytes).for_each(|(sum, bytes)| *sum += bytes);
            }
            panic!("the tables do not converge");
        };
        // Two administrators have not heard of each other yet.
        for admin in [1, 2] {
            let transfer = |number: u64| signed(admin, number, standing(&format!("model-{admin}-{number}"), "tag:gpu"));
            tables[admin] = Arc::new(table((1..=500).map(transfer)));
        }
        let received = settle(&mut tables);
        let size: usize = tables[0].iter().map(|record| record.bytes().len()).sum();
        assert!(received < 3 * size, "a node has received {received} bytes for a table of {size}");
        assert_eq!(duties(&tables[NODES - 1]).len(), 1000);

        Arc::make_mut(&mut tables[2]).merge([signed(2, 1000, withdrawal("model-1-7", false))]);
        let received = settle(&mut tables);
        assert!(received < size / 20, "one change has cost a node {received} bytes");
        assert_eq!(duties(&tables[NODES - 1]).len(), 999);
    }
}

proptest! {
    #[test]
    fn tables_that_exchange_their_records_in_any_order_become_equal(seed in any::<u64>()) {
        let rng = &mut fastrand::Rng::with_seed(seed);
        let (mut tables, mut all) = (vec![Table::default(); 4], Vec::new());
        for _ in 0..rng.usize(1..40) {
            let name = ["a", "b"][rng.usize(..2)];
            let body = match rng.u8(..5) {
                0 => withdrawal(name, rng.bool()),
                1 => missed(name, rng.usize(8..10)),
                2 => receiver(rng.usize(5..8), name, 0),
                _ => standing(name, ["all", "tag:gpu", "tag:cpu"][rng.usize(..3)]),
            };
            let record = signed(rng.usize(1..4), rng.u64(..20), body);
            all.push(record.clone());
            tables[rng.usize(..4)].merge([record]);
            let from = tables[rng.usize(..4)].clone();
            pull(&mut tables[rng.usize(..4)], &from);
        }
        for (to, from) in [(0, 1), (0, 2), (0, 3), (1, 0), (2, 0), (3, 0)] {
            let from = tables[from].clone();
            pull(&mut tables[to], &from);
        }
        rng.shuffle(&mut all);
        // What a node follows does not depend on the records of those whom it does not accept.
        let followed = |table: &Table| duties(table).into_iter().filter(|(_, task)| *task != Task::Refuse).collect::<Vec<_>>();
        let expected = followed(&table(all.iter().filter(|record| record.signer != peer(3)).cloned()));
        let digest = table(all).digest();
        for table in &tables {
            prop_assert_eq!((table.digest(), followed(table)), (digest, expected.clone()));
        }
    }
}
