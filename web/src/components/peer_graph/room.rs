//! Bounding boxes, used to keep graph labels from overlapping.

use dashboard::layout::Point;

/// The bounding box of a node or label.
#[derive(Debug, Clone, Copy)]
pub(super) struct Room {
    pub(super) at: Point,
    pub(super) width: f64,
    pub(super) height: f64,
}

impl Room {
    pub(super) fn covers(&self, other: &Self) -> bool {
        2.0 * (self.at.x - other.at.x).abs() < self.width + other.width
            && 2.0 * (self.at.y - other.at.y).abs() < self.height + other.height
    }
}
