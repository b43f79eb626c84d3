//! Questions end for every target, and name each.

use std::{sync::Arc, time::Duration};

use banyan_topics::{Config, Handle, Outcome, PAYLOAD_BYTES_MAX, Topic, TopicError};
use banyan_tree::Rules;
use bytes::Bytes;

use crate::world::{S, World, index, peer};

fn name() -> Topic {
    "disk/free".parse().expect("a name")
}

fn ask(world: &mut World, targets: &[usize], dead: usize) -> Result<Handle, TopicError> {
    let targets: Vec<_> = targets.iter().map(|node| (peer(*node), *node != dead)).collect();
    world.with(0, |topics, now| topics.ask(now, (name(), "?".into()), Duration::from_secs(20), &targets))
}

fn outcomes(world: &mut World, ask: Handle) -> Vec<(usize, Outcome)> {
    let answers = world.with(0, |topics, _| std::iter::from_fn(|| topics.poll_answer(ask)).collect::<Vec<_>>());
    let mut outcomes: Vec<_> = answers.into_iter().map(|answer| (index(answer.peer), answer.outcome)).collect();
    outcomes.sort_by_key(|(node, _)| *node);
    outcomes
}

#[test]
fn each_target_ends_in_its_own_way_and_only_a_silent_responder_takes_until_the_deadline() {
    for seed in banyan_testkit::seeds(0..20) {
        let mut world = World::new(seed, 9, Config::default());
        let responders: Vec<Handle> = (0..8)
            .map(|node| world.with(node, |topics, now| topics.add_responder(now, name())).expect("added"))
            .collect();
        world.run(S);
        world.isolate(5, 1);
        let ask = ask(&mut world, &[0, 1, 2, 3, 4, 5, 6, 7, 8], 6).expect("it is asked");
        world.run(S);
        let large = Bytes::from(vec![7; PAYLOAD_BYTES_MAX]);
        for (node, reply) in [(0, Ok("own".into())), (1, Ok(large.clone())), (2, Err("no disk"))] {
            world.with(node, |topics, now| {
                let question = topics.poll_question(now, responders[node]).expect("it has come");
                assert_eq!((question.from, &question.payload[..]), (peer(0), &b"?"[..]));
                assert_eq!(topics.reply(now, question.id, reply), Ok(()));
                assert_eq!(topics.reply(now, question.id, Err("")), Err(TopicError::UnknownQuestion));
            });
        }
        world.with(3, |topics, now| topics.remove_responder(now, responders[3]));
        world.kill(4);
        world.run(8 * S);
        let expected = [
            (0, Outcome::Answered("own".into())),
            (1, Outcome::Answered(large)),
            (2, Outcome::Failed("no disk".into())),
            (3, Outcome::Failed("the responder has ended".into())),
            (4, Outcome::Unreachable),
            (5, Outcome::Unreachable),
            (6, Outcome::Unreachable),
            (8, Outcome::NoResponder),
        ];
        assert!(outcomes(&mut world, ask) == expected, "seed {seed}");
        world.isolate(5, 0);
        world.run(20 * S);
        assert_eq!(outcomes(&mut world, ask), [(7, Outcome::Timeout)], "seed {seed}");
        assert_eq!(world.with(5, |topics, now| topics.poll_question(now, responders[5])), None, "it is not repeated");
    }
}

#[test]
fn questions_and_responders_are_bounded() {
    let mut world = World::new(1, 4, Config { questions: 2, peers: 2, ..Config::default() });
    let add = |world: &mut World, node| world.with(node, |topics, now| topics.add_responder(now, name()));
    let responders = [1, 1, 2, 3].map(|node| add(&mut world, node).expect("added"));
    assert_eq!(add(&mut world, 1), Err(TopicError::Full("responders")));
    world.run(S);
    assert_eq!(ask(&mut world, &[1, 2, 3], 9), Err(TopicError::TooManyNodes { nodes: 3, limit: 2 }));
    let open = [(); 2].map(|()| ask(&mut world, &[1], 9).expect("it is asked"));
    assert_eq!(ask(&mut world, &[1], 9), Err(TopicError::Full("open questions")));
    world.run(S);
    world.with(0, |topics, _| topics.forget_ask(open[0]));
    let third = ask(&mut world, &[1], 9).expect("it is asked");
    world.run(S);
    assert_eq!(outcomes(&mut world, third), [(1, Outcome::Failed("the node has too many open questions".into()))]);
    for responder in &responders[..2] {
        world.with(1, |topics, now| {
            let question = topics.poll_question(now, *responder).expect("each responder has one");
            assert_eq!(
                topics.reply(now, question.id, Ok(vec![0; PAYLOAD_BYTES_MAX + 1].into())),
                Err(TopicError::TooLarge)
            );
        });
    }
}

#[test]
fn a_responder_that_the_rules_of_the_asker_exclude_gets_no_question() {
    let mut world = World::new(1, 3, Config::default());
    let rule = format!("disk/*: subscribe={}", peer(1)).parse().expect("a rule");
    world.with(0, |topics, _| topics.set_rules(Arc::new(Rules::new(vec![rule]).expect("few"))));
    let responders = [1, 2].map(|node| (node, world.with(node, |topics, now| topics.add_responder(now, name()))));
    world.run(S);
    let ask = ask(&mut world, &[1, 2], usize::MAX).expect("it is asked");
    world.run(S);
    let is_asked = responders.map(|(node, responder)| {
        world.with(node, |topics, now| topics.poll_question(now, responder.expect("added")).is_some())
    });
    assert_eq!(is_asked, [true, false]);
    assert_eq!(outcomes(&mut world, ask), [(2, Outcome::NoResponder)]);
}

#[test]
fn a_responder_that_hangs_does_not_get_every_question() {
    let mut world = World::new(1, 1, Config::default());
    let responders =
        [0, 0].map(|node| world.with(node, |topics, now| topics.add_responder(now, name())).expect("added"));
    for responder in [responders, responders].concat() {
        let question = (name(), Bytes::new());
        world
            .with(0, |topics, now| topics.ask(now, question, Duration::from_secs(1), &[(peer(0), true)]))
            .expect("asked");
        assert!(world.with(0, |topics, now| topics.poll_question(now, responder)).is_some());
        world.run(2 * S);
    }
}
