//! Divides the canvas between the pipeline, the circle of peers and their labels.

use crate::layout::{Point, Polar, Size};

/// If a pipeline that runs to the right leaves the peers less than this radius, it may run downwards instead.
const MIN_WIDE_RADIUS: f64 = 140.0;
/// Space above and below the circle, for a mark and two lines of text.
const VERTICAL_MARGIN: f64 = 58.0;
/// Space beside the circle, for a mark and a caption such as `back on v1`.
const SIDE_MARGIN: f64 = 104.0;
/// Width of an average character.
const CHAR_WIDTH: f64 = 7.6;
/// Distance between the components of a pipeline that runs downwards, and the minimum for one that runs to the right.
const TALL_STEP: f64 = 43.0;
const WIDE_STEP: f64 = 54.0;
/// Space before the centre of the first component, and the amount by which the server is wider than a component.
const PIPELINE_PADDING: f64 = 18.0;

/// The contents that the map must fit. This leaves out the states of the peers, which must not move anything.
#[derive(Clone, Copy)]
pub(super) struct Contents {
    pub(super) components: u32,
    pub(super) peers: u32,
    pub(super) longest_name: u32,
    /// Size of the text, relative to the usual one.
    pub(super) text_scale: f64,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Frame {
    pub(super) size: Size,
    pub(super) centre: Point,
    /// Distance from the centre to the outermost peers.
    pub(super) radius: f64,
    pub(super) is_tall: bool,
    /// Distance between the pipeline's components.
    pub(super) step: f64,
}

impl Frame {
    pub(super) fn fit(size: Size, contents: Contents) -> Self {
        let [wide, tall] = [false, true].map(|is_tall| Self::oriented(size, contents, is_tall));
        if wide.radius < MIN_WIDE_RADIUS && tall.radius > wide.radius { tall } else { wide }
    }

    fn oriented(size: Size, contents: Contents, is_tall: bool) -> Self {
        let scale = contents.text_scale;
        let step = if is_tall { TALL_STEP } else { (size.width * 0.075).max(WIDE_STEP * scale) };
        let pipeline = f64::from(contents.components) * step + PIPELINE_PADDING;

        // The mark and its gap are as wide as four characters.
        let name = f64::from(contents.longest_name + 4) * CHAR_WIDTH;
        let right = (name.max(SIDE_MARGIN) * scale).min(size.width * 0.21);
        let bottom = VERTICAL_MARGIN * scale;
        let left = if is_tall { right } else { right.max(pipeline + PIPELINE_PADDING) };
        let top = if is_tall { bottom.max(pipeline) } else { bottom };

        let available = (size.width - left - right).min(size.height - top - bottom) / 2.0;
        // A few peers on a large screen stay close enough to be seen as a group.
        let useful = (170.0 + 10.0 * f64::from(contents.peers)) * scale;
        let centre = Point { x: f64::midpoint(left, size.width - right), y: f64::midpoint(top, size.height - bottom) };
        Self { size, centre, radius: available.min(useful).max(10.0), is_tall, step }
    }

    /// Returns where the pipeline meets the circle.
    pub(super) fn gate(&self) -> Polar {
        Polar { turn: if self.is_tall { 0.0 } else { 0.75 }, reach: self.radius }
    }

    /// Returns the position of the component that is `steps` before the server.
    pub(super) fn component(&self, steps: u32) -> Polar {
        let padding = if self.is_tall { 0.0 } else { PIPELINE_PADDING };
        Polar { reach: self.radius + padding + f64::from(steps) * self.step, ..self.gate() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_keep_their_room_at_every_width() {
        let contents = Contents { components: 4, peers: 5, longest_name: 6, text_scale: 1.0 };
        for width in 440..=1400 {
            let Frame { radius, .. } = Frame::fit(Size { width: width.into(), height: 500.0 }, contents);
            assert!(radius >= 125.0, "{radius} at {width}");
        }
    }
}
