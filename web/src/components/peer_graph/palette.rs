//! The topology graph's colours and font.

use web_sys::{CssStyleDeclaration, HtmlCanvasElement};

/// Label font size, relative to body text.
const LABEL_SIZE: f64 = 13.0 / 14.0;

/// Colours and font read from the style sheet.
#[derive(Debug)]
pub struct Palette {
    pub(super) ink: String,
    pub(super) soft: String,
    pub(super) paper: String,
    pub(super) edge: String,
    pub(super) seed: String,
    pub(super) news: String,
    pub(super) wait: String,
    /// A darker `wait`, with enough contrast for text.
    wait_text: String,
    pub(super) dead: String,
    sure: String,
    /// The shades of the zones, which repeat.
    pub(super) zones: [String; 5],
    pub(super) font: String,
    /// Label font size in CSS pixels.
    pub(super) size: f64,
    /// Whether to label only the origin and selected or unhealthy peers.
    pub(super) sparse_labels: bool,
}

impl Palette {
    /// Reads the palette from the computed style of `canvas`.
    pub fn of(canvas: &HtmlCanvasElement) -> Option<Self> {
        let style = web_sys::window()?.get_computed_style(canvas).ok().flatten()?;
        let colour = |name| colour(&style, name);
        let size = style.get_property_value("font-size").map_or(f64::NAN, |size| js_sys::parse_float(&size));
        Some(Self {
            ink: colour("--ink"),
            soft: colour("--soft"),
            paper: colour("--paper"),
            edge: colour("--edge"),
            seed: colour("--seed"),
            news: colour("--news"),
            wait: colour("--wait-mark"),
            wait_text: colour("--wait"),
            dead: colour("--dead"),
            sure: colour("--sure"),
            zones: ["--zone-1", "--zone-2", "--zone-3", "--zone-4", "--zone-5"].map(colour),
            font: style.get_property_value("font-family").unwrap_or_default(),
            sparse_labels: colour("--names") == "few",
            size: if size.is_nan() { 12.0 } else { size * LABEL_SIZE },
        })
    }

    /// Returns the colour of a mark with the given colour name.
    pub(super) fn mark(&self, tone: &str) -> &str {
        match tone {
            "news" => &self.news,
            "wait" => &self.wait,
            "bad" => &self.dead,
            "good" => &self.sure,
            "idle" => &self.edge,
            _ => &self.ink,
        }
    }

    /// Returns the colour of a label with the given colour name.
    pub(super) fn text(&self, tone: &str) -> &str {
        match tone {
            "wait" => &self.wait_text,
            "idle" => &self.soft,
            _ => self.mark(tone),
        }
    }
}

fn colour(style: &CssStyleDeclaration, name: &str) -> String {
    style.get_property_value(name).map_or_else(|_| "gray".to_owned(), |value| value.trim().to_owned())
}
