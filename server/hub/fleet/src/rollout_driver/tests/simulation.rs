//! A simulation of a service behind a load balancer, with the real sequence, roster, driver, gate and referee.
//!
//! It runs a `script` of operations and faults, and checks the promises after every tick. A scenario has a fixed script, and a
//! seed a random one. `GRAPEVINE_SEEDS=FIRST..END` chooses the seeds, and `GRAPEVINE_TRACE=1` prints every step.

mod account;
mod database;
mod definition;
mod disk;
mod facts;
mod faults;
mod generator;
mod handle;
mod host;
mod journal;
mod limit;
mod machine;
mod name;
mod orders;
mod outcomes;
mod peer;
mod remedies;
mod rollbacks;
mod runner;
mod scenarios;
mod script;
mod settle;
mod shrink;
mod timing;
mod views;
mod worker;
mod world;

mod slow {
    use std::collections::BTreeMap;
    use std::thread;

    use parking_lot::Mutex;

    use super::shrink::run_seed;

    /// Shrinking a script takes about a hundred runs.
    const MAX_SHRUNK: usize = 3;

    #[derive(Default)]
    struct Totals {
        promotions: usize,
        aborts: usize,
        ticks_at_limit: u64,
        outcomes: BTreeMap<&'static str, usize>,
        refusals: usize,
        failed: Vec<u64>,
    }

    fn run(seed: u64, totals: &Mutex<Totals>) {
        let result = run_seed(seed);
        let mut totals = totals.lock();
        match result {
            Ok(runner) => {
                totals.promotions += runner.promoted.len();
                totals.aborts += runner.aborted.len();
                totals.ticks_at_limit += runner.ticks_at_limit;
                totals.refusals += runner.withdrawals.refusals;
                for record in &runner.world.database.journal.records {
                    *totals.outcomes.entry(record.operation.outcome.word()).or_default() += 1;
                }
            }
            Err((script, failure)) => {
                eprintln!("seed {seed} {:.300}\n{script}", failure.message);
                if totals.failed.len() < MAX_SHRUNK {
                    eprintln!("reduced:\n{}", script.shrink(&failure));
                }
                totals.failed.push(seed);
            }
        }
    }

    #[test]
    fn random_operations_and_faults_break_no_promise() {
        let seeds = std::env::var("GRAPEVINE_SEEDS").unwrap_or_else(|_| "0..100".to_owned());
        let (first, end) = seeds.split_once("..").unwrap();
        let seeds = first.parse().unwrap()..end.parse().unwrap();

        // This test outlasts all others, so it can use every core.
        let remaining = Mutex::new(seeds.clone());
        let next_seed = || remaining.lock().next();
        let totals = Mutex::default();
        thread::scope(|scope| {
            for _ in 0..thread::available_parallelism().unwrap().get() {
                scope.spawn(|| std::iter::from_fn(next_seed).for_each(|seed| run(seed, &totals)));
            }
        });

        let Totals { promotions, aborts, ticks_at_limit, outcomes, refusals, failed } = totals.into_inner();
        assert!(failed.is_empty(), "these seeds failed: {failed:?}");

        let count = seeds.count();
        println!("{count} seeds: {promotions} promotions and {aborts} aborts, and {ticks_at_limit} ticks at the limit");
        println!("operations: {outcomes:?}; {refusals} pushes of withdrawn content were refused");
        for outcome in ["succeeded", "failed", "aborted", "superseded"] {
            assert!(
                count < 30 || outcomes.get(outcome) > Some(&(count / 4)),
                "operations that have {outcome} need coverage"
            );
        }
        assert!(count < 30 || refusals > count / 20, "withdrawn content needs coverage");
        assert!(count < 30 || promotions.min(aborts) > count, "both endings need coverage");
        assert!(count < 30 || ticks_at_limit > 10 * count as u64, "the limit needs coverage");
    }
}
