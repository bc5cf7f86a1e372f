//! Geometry of the topology graph, in CSS pixels.
//!
//! The peers stand on a circle. Links are straight, so they stay inside it, and the peers' labels stay outside. The
//! server's pipeline is a straight line that meets the circle at a gap between the peers, the *gate*.

pub mod axis;
mod frame;
pub mod labels;
pub mod overlay;
pub mod scene;
pub mod status;
#[cfg(test)]
mod tests;
pub mod zones;

use std::f64::consts::TAU;

/// Above this number of slots, the circle has several rows.
const MAX_SINGLE_ROW: u32 = 56;
/// A circle with `n` rows has up to this many times `n²` slots, so the rows fill about a third of its radius.
const ROW_CAPACITY: u32 = 15;
/// Distance between rows, relative to the distance between the slots of the outermost row.
const ROW_PITCH: f64 = 0.8;
/// Minimum distance from the gate to the nearest slots, which keeps their labels clear of the pipeline's.
const GATE_CLEARANCE: f64 = 60.0;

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

    /// Returns the point at `fraction` of the straight line to `other`.
    #[must_use]
    pub fn towards(self, other: Self, fraction: f64) -> Self {
        Self { x: self.x + (other.x - self.x) * fraction, y: self.y + (other.y - self.y) * fraction }
    }

    fn distance_to_line(self, [from, to]: [Self; 2]) -> f64 {
        let along = (self.x - from.x) * (to.x - from.x) + (self.y - from.y) * (to.y - from.y);
        let length = from.distance(to).max(1.0);
        self.distance(from.towards(to, (along / (length * length)).clamp(0.0, 1.0)))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Size {
    pub width: f64,
    pub height: f64,
}

impl Size {
    pub(crate) fn middle(self) -> Point {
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

    /// Returns the shortest signed angle to `other`, in turns. Clockwise is positive.
    pub(crate) fn angle_to(self, other: Self) -> f64 {
        (other.turn - self.turn + 1.5).fract() - 0.5
    }

    /// Interpolates angle and radius towards `other` by `fraction`. The resulting spiral takes the shorter
    /// direction and never crosses the centre.
    #[must_use]
    pub(crate) fn towards(self, other: Self, fraction: f64) -> Self {
        let turn = (self.turn + self.angle_to(other) * fraction + 1.0).fract();
        Self { turn, reach: self.reach + (other.reach - self.reach) * fraction }
    }
}

/// The positions available to peers: clockwise around a circle, at equal angles.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Slots {
    radius: f64,
    count: u32,
    /// Angle of the first slot, in turns.
    start: f64,
    /// Angle between consecutive slots, in turns.
    step: f64,
}

impl Slots {
    /// Fits at least `peers` slots into a disc of the given radius.
    pub(crate) fn fit(peers: u32, radius: f64) -> Self {
        // Every row needs as many slots, or the last would crowd the first.
        let mut count = peers.max(1);
        while !count.is_multiple_of(rows(count)) {
            count += 1;
        }
        let step = 1.0 / f64::from(count);
        Self { radius, count, start: step / 2.0, step }
    }

    /// Like [`Self::fit`], and leaves a place for the server at the angle `gate`.
    fn beside_gate(peers: u32, radius: f64, gate: f64) -> Self {
        let count = peers.max(1);
        let gap = (GATE_CLEARANCE / (TAU * radius)).min(0.125).max(1.0 / f64::from(count + 1));
        let step = if count == 1 { gap } else { (1.0 - 2.0 * gap) / f64::from(count - 1) };
        Self { radius, count, start: gate + gap, step }
    }

    /// Returns the number of peer positions in the graph, including unoccupied ones.
    pub(crate) fn count(self) -> u32 {
        self.count
    }

    pub(crate) fn place(self, slot: u32) -> Polar {
        Polar { turn: self.turn(slot).fract(), reach: self.row_radius(slot % rows(self.count)) }
    }

    /// Returns the minimum distance between two peer positions in the graph.
    pub(crate) fn distance(self) -> f64 {
        let within_row = 2.0 * self.inner_radius() * sine((self.row_step() / 2.0).min(0.25));
        if rows(self.count) == 1 { within_row } else { within_row.min(self.radius - self.row_radius(1)) }
    }

    /// Returns a slot's angle, which grows with the slot and can exceed one turn.
    fn turn(self, slot: u32) -> f64 {
        self.start + f64::from(slot) * self.step
    }

    /// Returns the angle between two slots of one row.
    fn row_step(self) -> f64 {
        self.step * f64::from(rows(self.count))
    }

    fn row_radius(self, row: u32) -> f64 {
        self.radius * (1.0 - f64::from(row) * ROW_PITCH * TAU * self.row_step())
    }

    fn inner_radius(self) -> f64 {
        self.row_radius(rows(self.count) - 1)
    }
}

fn rows(slots: u32) -> u32 {
    if slots <= MAX_SINGLE_ROW { 1 } else { (2..=slots).find(|rows| rows * rows >= slots / ROW_CAPACITY).unwrap_or(1) }
}

fn count(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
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
