//! A timeline as the dashboard's chart. It contains only numbers and fixed words, so nothing needs escaping.

use std::fmt::Write as _;

use super::{Timeline, WIDTH, x_position};
use crate::trace::format;

/// Height of the SVG view box.
const HEIGHT: usize = 100;

impl Timeline {
    /// Renders the curves, axis labels and server stages.
    pub fn html(&self) -> String {
        let axis = self.axis();
        let left = |ms| x_position(axis, ms) / 10;
        let holds = self.curve(&self.holds);
        let knows = self.curve(&self.knows);
        let mut html = format!(
            "<svg viewBox=\"0 0 {WIDTH} {HEIGHT}\" preserveAspectRatio=\"none\">\
             <path d=\"{holds}V{HEIGHT}Z\" class=\"holds\"></path><path d=\"{knows}\" class=\"knows\"></path></svg>"
        );
        // Writing to a `String` cannot fail.
        for ms in axis.marks() {
            write!(html, "<i style=\"left:{}%;\">{}</i>", left(ms), format::millis(ms)).unwrap_or_default();
        }
        // Stages can be arbitrarily close to each other and to the curves, so their labels go in a legend.
        let mut legend = String::new();
        for &(ms, name) in &self.parts {
            write!(html, "<b data-stage=\"{name}\" style=\"left:{}%;\"></b>", left(ms)).unwrap_or_default();
            write!(legend, "<span data-stage=\"{name}\">{name} {}</span>", format::millis(ms)).unwrap_or_default();
        }
        let top = if self.members > 0 { format!("all {}", self.members) } else { String::new() };
        format!("{html}<span class=\"lane-top\">{top}</span><span class=\"lane-stages\">{legend}</span>")
    }

    /// Returns an SVG path that rises by one step at each of the given times.
    fn curve(&self, times: &[u64]) -> String {
        let axis = self.axis();
        let mut path = format!("M0 {HEIGHT}");
        let mut steps = times.iter().map(|ms| x_position(axis, *ms)).enumerate().peekable();
        while let Some((number, x)) = steps.next() {
            // Of several steps at the same x, draw only the last, which is the highest.
            if steps.peek().is_none_or(|(_, next)| *next != x) {
                let height = HEIGHT * (number + 1) / self.members.max(times.len()).max(1);
                write!(path, "H{x}V{}", HEIGHT - height).unwrap_or_default();
            }
        }
        path + &format!("H{WIDTH}")
    }
}
