//! Interleavings of two threads that each increment a shared counter with a separate load and store.

/// Index of the thread that runs at each of the four steps.
pub type Order = [usize; 4];

/// All possible interleavings.
pub const ORDERS: [Order; 6] = [[0, 0, 1, 1], [0, 1, 0, 1], [0, 1, 1, 0], [1, 0, 0, 1], [1, 0, 1, 0], [1, 1, 0, 0]];

/// Returns a description of each step and the final counter value: 2, or 1 if an increment was lost.
pub fn run(order: Order) -> ([String; 4], u32) {
    let (mut number, mut loaded) = (0, [None; 2]);
    let steps = order.map(|thread| match loaded.get_mut(thread) {
        Some(loaded @ None) => {
            *loaded = Some(number);
            format!("{} loads {number}", thread + 1)
        }
        Some(Some(loaded)) => {
            number = *loaded + 1;
            format!("{} stores {number}", thread + 1)
        }
        None => String::new(),
    });
    (steps, number)
}

/// Returns whether `thread` has a step left after the steps in `taken`.
pub fn has_step_left(taken: &[usize], thread: usize) -> bool {
    taken.iter().filter(|taken| **taken == thread).count() < 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_serial_orders_keep_both_increments() {
        let ends = ORDERS.map(|order| run(order).1);
        assert_eq!(ends, [2, 1, 1, 1, 1, 2]);
        assert_eq!(run([0, 1, 1, 0]).0, ["1 loads 0", "2 loads 0", "2 stores 1", "1 stores 1"]);
        assert_eq!(run([1, 1, 0, 0]).0, ["2 loads 0", "2 stores 1", "1 loads 1", "1 stores 2"]);
    }

    #[test]
    fn each_thread_has_two_steps() {
        assert!(has_step_left(&[0, 1], 0) && !has_step_left(&[0, 1, 0], 0) && has_step_left(&[0, 1, 0], 1));
    }
}
