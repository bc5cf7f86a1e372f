//! Geometry of the topology graph, in CSS pixels.
//!
//! Each peer keeps a fixed slot on a sunflower spiral, so adding a peer does not rearrange the others (H. Vogel, "A
//! better way to construct the sunflower head", Mathematical Biosciences 44, 1979).

pub mod axis;
pub mod labels;
#[doc(hidden)] // internal
pub mod overlay;
pub mod scene;
pub mod status;

use std::collections::BinaryHeap;
use std::f64::consts::TAU;

/// Angle between consecutive slots (the golden angle), as a fraction of a full turn.
const GOLDEN_ANGLE: f64 = 0.381_966_011_250_105;
/// The golden angle in fixed point, where a full turn is 2^32.
const GOLDEN_ANGLE_FIXED: u32 = 1_640_531_527;
/// Number of peer positions skipped at the centre of the spiral, where they would be too close together.
const SKIPPED_SLOTS: f64 = 2.5;

/// Fraction of a link's path covered by one Bézier segment.
const SEGMENT_LENGTH: f64 = 0.25;
/// Start of each Bézier segment, as a fraction of the path. A segment spans at most an eighth of a turn.
const SEGMENT_STARTS: [f64; 4] = [0.0, 0.25, 0.5, 0.75];

/// A position on the canvas, measured from the top left corner.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Point {
    pub x: f64,
    pub y: f64,
}

impl Point {
    pub fn distance(self, other: Self) -> f64 {
        (self.x - other.x).hypot(self.y - other.y)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Size {
    pub width: f64,
    pub height: f64,
}

impl Size {
    pub fn middle(self) -> Point {
        Point { x: self.width / 2.0, y: self.height / 2.0 }
    }
}

/// Polar coordinates relative to the centre of the graph.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Polar {
    /// Angle as a fraction of a full turn, clockwise from the top.
    pub turn: f64,
    /// Distance from the centre.
    pub reach: f64,
}

impl Polar {
    /// Converts to canvas coordinates, given the graph's centre.
    pub fn from(self, centre: Point) -> Point {
        Point { x: centre.x + self.reach * sine(self.turn), y: centre.y - self.reach * cosine(self.turn) }
    }

    /// Approximates the spiral to `other` with cubic Bézier segments, each given as two control points and an end
    /// point.
    pub fn curves_to(self, other: Self, centre: Point) -> [[Point; 3]; SEGMENT_STARTS.len()] {
        let (out, along) =
            ((other.reach - self.reach) * SEGMENT_LENGTH / 3.0, self.angle_to(other) * SEGMENT_LENGTH * TAU / 3.0);
        // A control point is offset by a third of the velocity, radially and tangentially.
        let control_point = |at: Self, sign: f64| {
            let outwards = Self { reach: out * sign, ..at }.from(at.from(centre));
            Self { turn: (at.turn + 0.25).fract(), reach: at.reach * along * sign }.from(outwards)
        };
        SEGMENT_STARTS.map(|start| {
            let end = self.towards(other, start + SEGMENT_LENGTH);
            [control_point(self.towards(other, start), 1.0), control_point(end, -1.0), end.from(centre)]
        })
    }

    /// Returns the shortest signed angle to `other`, in turns. Clockwise is positive.
    fn angle_to(self, other: Self) -> f64 {
        (other.turn - self.turn + 1.5).fract() - 0.5
    }

    /// Interpolates angle and radius towards `other` by `fraction`. The resulting spiral takes the shorter
    /// direction and never crosses the centre.
    #[must_use]
    pub fn towards(self, other: Self, fraction: f64) -> Self {
        let turn = (self.turn + self.angle_to(other) * fraction + 1.0).fract();
        Self { turn, reach: self.reach + (other.reach - self.reach) * fraction }
    }
}

/// Returns the indices of `slots`, sorted clockwise from the top.
pub fn clockwise(slots: impl Iterator<Item = u32>) -> Vec<usize> {
    let turn = |(number, slot): (u32, u32)| u64::from(slot.wrapping_mul(GOLDEN_ANGLE_FIXED)) << 32 | u64::from(number);
    let turns = (0..).zip(slots).map(turn).collect::<BinaryHeap<u64>>().into_sorted_vec();
    turns.into_iter().filter_map(|turn| usize::try_from(turn & u64::from(u32::MAX)).ok()).collect()
}

/// The positions available to peers on the sunflower spiral.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Slots {
    /// Scale of the spiral: a slot's distance from the centre is `unit * sqrt(slot + SKIPPED_SLOTS)`.
    unit: f64,
    count: u32,
}

impl Slots {
    /// Fits at least `peers` slots into a disc of the given radius.
    pub fn fit(peers: u32, radius: f64) -> Self {
        let count = capacity(peers);
        Self { unit: radius / (f64::from(count) + SKIPPED_SLOTS).sqrt(), count }
    }

    /// Returns the number of peer positions in the graph, including unoccupied ones.
    pub fn count(self) -> u32 {
        self.count
    }

    pub fn place(self, slot: u32) -> Polar {
        let slot = f64::from(slot);
        Polar { turn: (slot * GOLDEN_ANGLE).fract(), reach: self.unit * (slot + SKIPPED_SLOTS).sqrt() }
    }

    /// Returns the minimum distance between two peer positions in the graph.
    pub fn distance(self) -> f64 {
        self.unit * 1.6
    }
}

/// Rounds a peer count up to a slot count (8, 12, 16, 24, 32, …), so that the graph rarely rescales.
fn capacity(peers: u32) -> u32 {
    let mut count = 8;
    while count < peers {
        count += if count.is_power_of_two() { count / 2 } else { count / 3 };
    }
    count
}

/// Approximates the sine of an angle of 0 to 1 turns with Bhaskara's formula. The error is one pixel at a radius of
/// 600, and the WASM code is smaller than `f64::sin`.
fn sine(turn: f64) -> f64 {
    let half = (turn * 2.0).fract();
    let product = half * (1.0 - half);
    let size = 16.0 * product / (5.0 - 4.0 * product);
    if turn < 0.5 { size } else { -size }
}

fn cosine(turn: f64) -> f64 {
    sine((turn + 0.25).fract())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: Size = Size { width: 600.0, height: 400.0 };

    fn points(slots: Slots, count: u32) -> Vec<Point> {
        (0..count).map(|slot| slots.place(slot).from(SIZE.middle())).collect()
    }

    #[test]
    fn slots_fit_canvas_without_overlap() {
        for count in [0, 1, 8, 9, 60, 320, 1000] {
            let slots = Slots::fit(count, SIZE.height / 2.0 - 20.0);
            let all = capacity(count);
            let points = points(slots, all);
            assert!(all >= count && all <= count.max(6) * 3 / 2, "{count}: {all}");
            for (index, point) in points.iter().enumerate() {
                assert!(point.x > 0.0 && point.x < SIZE.width && point.y > 19.0 && point.y < SIZE.height - 19.0);
                let nearest = points[..index].iter().map(|other| point.distance(*other)).fold(f64::MAX, f64::min);
                assert!(nearest >= slots.distance() * 0.97, "{count}: {index} {nearest} {}", slots.distance());
            }
        }
    }

    #[test]
    fn adding_a_peer_keeps_positions() {
        let (before, after) = (Slots::fit(20, 180.0), Slots::fit(21, 180.0));
        assert_eq!(before, after);
        assert_eq!([8, 9, 12, 13, 16, 17, 24, 25].map(capacity), [8, 12, 12, 16, 16, 24, 24, 32]);
    }

    #[test]
    fn sine_is_accurate_to_a_pixel() {
        for percent in 0..100 {
            let turn = f64::from(percent) / 100.0;
            assert!((sine(turn) - (std::f64::consts::TAU * turn).sin()).abs() < 0.0017, "{percent}");
        }
    }

    #[test]
    fn clockwise_sorts_by_angle() {
        let slots = Slots::fit(300, 100.0);
        let turns: Vec<f64> = clockwise((0..300).rev())
            .into_iter()
            .map(|at| slots.place(299 - u32::try_from(at).unwrap()).turn)
            .collect();
        assert!(turns.len() == 300 && turns.is_sorted(), "{turns:?}");
    }

    #[test]
    fn paths_avoid_the_centre() {
        let centre = SIZE.middle();
        let places = [0.0, 0.1, 0.45, 0.5, 0.9].map(|turn| Polar { turn, reach: 50.0 + 100.0 * turn });
        for (one, other) in places.iter().flat_map(|one| places.iter().map(move |other| (*one, *other))) {
            let nearest = one.reach.min(other.reach);
            for fraction in [0.0, 0.3, 0.7, 1.0] {
                assert!(one.towards(other, fraction).from(centre).distance(centre) > nearest * 0.99);
            }
            assert!(one.towards(other, 1.0).from(centre).distance(other.from(centre)) < 0.5);
        }
    }
}
