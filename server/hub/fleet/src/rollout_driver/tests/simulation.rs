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

    use super::shrink::run_seed;

    /// Shrinking a script takes about a hundred runs.
    const MAX_SHRUNK: usize = 3;

    #[test]
    fn random_operations_and_faults_break_no_promise() {
        let seeds = std::env::var("GRAPEVINE_SEEDS").unwrap_or_else(|_| "0..100".to_owned());
        let (first, end) = seeds.split_once("..").unwrap();
        let seeds = first.parse().unwrap()..end.parse().unwrap();

        let mut promotions = 0;
        let mut aborts = 0;
        let mut ticks_at_limit = 0;
        let mut outcomes = BTreeMap::<_, usize>::new();
        let mut refusals = 0;
        let mut failed = Vec::new();
        for seed in seeds.clone() {
            match run_seed(seed) {
                Ok(runner) => {
                    promotions += runner.promoted.len();
                    aborts += runner.aborted.len();
                    ticks_at_limit += runner.ticks_at_limit;
                    refusals += runner.withdrawals.refusals;
                    for record in &runner.world.database.journal.records {
                        *outcomes.entry(record.operation.outcome.word()).or_default() += 1;
                    }
                }
                Err((script, failure)) => {
                    eprintln!("seed {seed} {:.300}\n{script}", failure.message);
                    if failed.len() < MAX_SHRUNK {
                        eprintln!("reduced:\n{}", script.shrink(&failure));
                    }
                    failed.push(seed);
                }
            }
        }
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
