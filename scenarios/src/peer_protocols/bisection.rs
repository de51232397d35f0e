//! Bisection of two versions of a chain, of any lengths, that diverge anywhere. The search must end
//! at the first differing sequence number, within one message per power of fifteen plus two. Points
//! that agree or are invalid get no answer.

use quorate_core::bisect::{Answer, MAX_POINTS, answer, begin};
use quorate_core::sigchain::Chains;

use super::chains::append;
use super::environment::{BenchEnv, signer};

pub(super) fn act(env: &mut BenchEnv) {
    let author = signer(1);
    let length = |env: &mut BenchEnv| {
        let most = if env.one_in(30) { 1_200 } else { env.of(&[1, 3, 18, 18, 40, 280]) };
        env.below(most)
    };
    let (shared, mut chains) = (length(env), Chains::default());
    (1..=shared).for_each(|clock| append(&mut chains, &author, clock, 1));
    let accounts = [1, 2].map(|side| {
        let mut chains = chains.clone();
        (0..=length(env)).for_each(|n| append(&mut chains, &author, (side << 20) + n, 1));
        chains
    });
    let sides = accounts
        .each_ref()
        .map(|it| it.of(&author.id()).expect("both test chains must have an entry"));
    let both = sides[0].held().min(sides[1].held());
    assert_eq!(
        answer(sides[1], &begin(sides[0], shared)),
        Answer::Nothing,
        "bisection points that agree must get no answer"
    );

    // The side with the shorter chain searches only up to its own height.
    let beyond = if both == sides[0].held() { both + 9 } else { both };
    let anywhere = shared + 1 + env.below(both - shared);
    let mut points = begin(sides[0], env.of(&[shared + 1, both, beyond, anywhere]));
    let twice = [points.clone(), points.split_last().map_or_default(|it| vec![*it.0])];
    let too_many: Vec<_> = (1..=MAX_POINTS::get() as u64 + 1).map(|seq| (seq, [0; 16])).collect();
    for wrong in [twice.concat(), too_many, vec![(sides[1].held() + 1, [0; 16])], Vec::new()] {
        assert_eq!(
            answer(sides[1], &wrong),
            Answer::Nothing,
            "invalid bisection points must get no answer: {wrong:?}"
        );
    }
    for turn in 1..=both.ilog(MAX_POINTS::get() as u64 - 1) as usize + 2 {
        assert!(
            points.len() <= MAX_POINTS::get(),
            "a bisection message must carry at most {MAX_POINTS} points: found {}",
            points.len()
        );
        match answer(sides[turn % 2], &points) {
            Answer::Points(closer) => points = closer,
            Answer::Found(seq) => {
                env.mark(if turn > 2 { "found a fork in three messages" } else { "found a fork" });
                return assert_eq!(
                    seq,
                    shared + 1,
                    "bisection must find the first differing sequence number"
                );
            }
            Answer::Nothing => break,
        }
    }
    panic!(
        "bisection must find the fork within its message limit: chains of {both} entries diverge after {shared}; last points {points:?}"
    );
}
