//! Shrinks the list of faults of a failing seed by delta debugging (Zeller and Hildebrandt 2002). It removes
//! ever smaller parts of the list as long as the same invariant is violated.

/// The maximum number of runs used to shrink one seed.
const RUNS_MAX: usize = 600;

/// Returns the shortest list found for which `fails` is still true.
pub fn shortest<F: Clone>(faults: Vec<F>, fails: impl Fn(&[F]) -> bool) -> Vec<F> {
    let mut runs = 0;
    let mut fails = |faults: &[F]| {
        runs += 1;
        runs <= RUNS_MAX && fails(faults)
    };
    let mut left = faults;
    let mut parts = 2;
    while !left.is_empty() {
        let size = left.len().div_ceil(parts);
        let shorter = (0..left.len()).step_by(size).find_map(|first| {
            let mut rest = left.clone();
            rest.drain(first..(first + size).min(left.len()));
            fails(&rest).then_some(rest)
        });
        match shorter {
            Some(rest) => {
                left = rest;
                parts = 2.max(parts - 1);
            }
            None if size == 1 => break,
            None => parts = (parts * 2).min(left.len()),
        }
    }
    left
}
