//! Axis for propagation views: logarithmic time since a version was stored, or linear hop count.

use crate::trace::format;

/// A chart axis that measures an update's propagation in milliseconds or hops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Axis {
    end: u32,
    is_by_hops: bool,
}

impl Axis {
    /// Returns a time axis that covers `last_ms` and ends at a round number, at least 100 ms.
    pub(crate) fn until(last_ms: u64) -> Self {
        Self::from_decade(100, last_ms)
    }

    /// Returns a time axis that covers `last_ms` and ends at a round number, at least `decade` milliseconds.
    pub fn from_decade(mut decade: u32, last_ms: u64) -> Self {
        loop {
            for end in [1, 2, 5].map(|factor| decade.saturating_mul(factor)) {
                if u64::from(end) >= last_ms || end == u32::MAX {
                    return Self { end, is_by_hops: false };
                }
            }
            decade = decade.saturating_mul(10);
        }
    }

    pub fn of_hops(max_hops: u64) -> Self {
        Self { end: u32::try_from(max_hops).unwrap_or(u32::MAX).max(1), is_by_hops: true }
    }

    pub fn is_by_hops(self) -> bool {
        self.is_by_hops
    }

    /// Maps a time or hop count to a position from 0 to 1, clamping at the end of the axis.
    pub fn share(self, at: u64) -> f64 {
        let at = u32::try_from(at).unwrap_or(u32::MAX).min(self.end);
        if self.is_by_hops {
            return f64::from(at) / f64::from(self.end);
        }
        log2(at.saturating_add(1)) / log2(self.end.saturating_add(1))
    }

    /// Returns the tick values: every hop, or for a time axis the powers of ten and the end value.
    pub fn marks(self) -> Vec<u64> {
        if self.is_by_hops {
            return (1..=self.end.into()).collect();
        }
        let mut marks: Vec<u64> = (0..10).map(|power| 10_u64.pow(power)).collect();
        // Drop ticks that would overlap the end label.
        marks.retain(|mark| mark * 3 <= u64::from(self.end));
        marks.push(self.end.into());
        marks
    }

    /// Returns the label for a tick.
    pub fn name(self, mark: u64) -> String {
        match self.is_by_hops {
            true if mark == u64::from(self.end) => format::counted(mark, "hop"),
            true => mark.to_string(),
            false => format::millis(mark),
        }
    }
}

/// Approximates log2 for `number >= 1` by interpolating between powers of two. The error is at most about 1/12, and the
/// WASM code is smaller than `f64::log2`.
fn log2(number: u32) -> f64 {
    let whole = number.max(1).ilog2();
    f64::from(whole) + f64::from(number) / f64::from(1_u32 << whole) - 1.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_axis_ends_at_round_number() {
        let ends = [0, 100, 101, 480, 2001, u64::MAX].map(|last| Axis::until(last).end);
        assert_eq!(ends, [100, 100, 200, 500, 5000, u32::MAX]);
    }

    #[test]
    fn decades_are_evenly_spaced() {
        let axis = Axis::until(10_000);
        assert_eq!((axis.share(0), axis.share(10_000), axis.share(99_999)), (0.0, 1.0, 1.0));
        let steps = [10, 100, 1000].map(|ms| axis.share(ms * 10) - axis.share(ms));
        assert!(steps.iter().all(|step| (step - 0.25).abs() < 0.03), "{steps:?}");
        assert_eq!(axis.marks(), [1, 10, 100, 1000, 10_000]);
        assert_eq!(Axis::until(150).marks(), [1, 10, 200]);
    }

    #[test]
    fn hops_are_evenly_spaced() {
        let axis = Axis::of_hops(4);
        assert_eq!((axis.share(0), axis.share(1), axis.share(4), axis.share(9)), (0.0, 0.25, 1.0, 1.0));
        assert_eq!(axis.marks().into_iter().map(|mark| axis.name(mark)).collect::<Vec<_>>(), ["1", "2", "3", "4 hops"]);
        assert_eq!((Axis::of_hops(0).share(0), Axis::of_hops(0).marks()), (0.0, vec![1]));
    }
}
