//! Bounding boxes, used to keep graph labels from overlapping.

use dashboard::layout::Point;

#[derive(Debug, Clone, Copy)]
pub(super) struct BoundingBox {
    pub(super) centre: Point,
    pub(super) width: f64,
    pub(super) height: f64,
}

impl BoundingBox {
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        2.0 * (self.centre.x - other.centre.x).abs() < self.width + other.width
            && 2.0 * (self.centre.y - other.centre.y).abs() < self.height + other.height
    }
}
