//! Renders the propagation of a recording's latest file as an animated SVG: `ripple < recording.json > ripple.svg`.
//!
//! Timings come from the recorded events, stretched on the same logarithmic scale as in the dashboard.

use std::io::{Read as _, Write as _};
use std::time::Duration;

use dashboard::layout::scene::{Graph, Node, Scene};
use dashboard::layout::status::Status;
use dashboard::layout::{Point, Polar, Size};
use dashboard::model::Model;
use dashboard::playback::Playback as _;
use dashboard::replay::Replay;
use dashboard::route::Ripple;
use dashboard::{format, topology};

/// Image size in pixels.
const SIZE: Size = Size { width: 760.0, height: 480.0 };
/// Durations of the animation and of the pause before it repeats, in seconds.
const ANIMATION_S: f64 = 3.5;
const PAUSE_S: f64 = 2.5;

const STYLE: &str = "<style>
:root { --ink: #1c1a22; --soft: #5d5962; --paper: #fbfaf7; --seed: #d6d1ca; --news: #6b2fd9 }
@media (prefers-color-scheme: dark) {
  :root { --ink: #f2f0ea; --soft: #aaa5b1; --paper: #131118; --seed: #2b2833; --news: #b094ff }
}
text { font: 600 12px system-ui, sans-serif; fill: var(--soft); text-anchor: middle; dominant-baseline: middle;
       paint-order: stroke; stroke: var(--paper); stroke-width: 4px }
.words { font-size: 15px; fill: var(--ink); text-anchor: start }
.ring { fill: none; stroke: var(--seed) }
.way { fill: none; stroke: var(--news); stroke-width: 1.3 }
.peer { fill: var(--paper); stroke: var(--soft); stroke-width: 1.8 }
.told { fill: var(--news) }
</style>";

/// Returns an `<animate>` element that reveals its parent at `second` in each loop.
fn reveal_at(second: f64) -> String {
    let period = ANIMATION_S + PAUSE_S;
    let share = (second / period).clamp(0.0001, 0.97);
    format!(
        "<animate attributeName=\"opacity\" dur=\"{period}s\" repeatCount=\"indefinite\" calcMode=\"discrete\" \
         values=\"0;1\" keyTimes=\"0;{share:.4}\"/>"
    )
}

fn svg(model: &Model) -> Option<String> {
    let file = model.latest_file()?;
    let mut shown = topology::topology(model, Some(&Ripple { file: file.clone(), is_by_hops: false }));
    shown.parts.clear();
    let mut scene = Scene::default();
    scene.show(&Graph { topology: shown.clone(), ..Graph::default() }, SIZE, true);
    let (axis, middle) = (scene.axis?, scene.middle());
    let second = |node: &Node| Some(axis.share(node.told?.after?) * ANIMATION_S);
    let mut parts = vec![format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {} {}\" role=\"img\">\n{STYLE}",
        SIZE.width, SIZE.height
    )];
    let mut labels = Vec::new();
    for ms in axis.marks() {
        let reach = scene.ring(axis, Some(ms));
        let Point { x, y } = Polar { turn: scene.names_at, reach }.from(middle);
        parts.push(format!("<circle class=\"ring\" cx=\"{}\" cy=\"{}\" r=\"{reach:.1}\"/>", middle.x, middle.y));
        labels.push(format!("<text x=\"{x:.1}\" y=\"{y:.1}\">{}</text>", axis.name(ms)));
    }
    for (sender, receiver) in &scene.links {
        let (Some(sender), Some(receiver)) = (scene.nodes.get(sender), scene.nodes.get(receiver)) else { continue };
        let Point { x, y } = sender.at.from(middle);
        let end = receiver.at.from(middle);
        let path = format!("L{:.1} {:.1}", end.x, end.y);
        parts.push(format!("<path class=\"way\" d=\"M{x:.1} {y:.1}{path}\">{}</path>", reveal_at(second(receiver)?)));
    }
    for (_, node) in scene.nodes.entries() {
        let Point { x, y } = node.at.from(middle);
        parts.push(format!("<circle class=\"peer\" cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"6\"/>\n"));
        if let Some(second) = second(node) {
            parts.push(format!(
                "<circle class=\"told\" cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"6\">{}</circle>",
                reveal_at(second)
            ));
        }
    }
    parts.extend(labels);
    let machines = scene.nodes.entries().iter().filter(|(_, node)| node.status != Status::Origin);
    let times: Vec<u64> = machines.map(|(_, node)| node.told?.after).collect::<Option<_>>()?;
    let caption = format!("{} machines, {}", times.len(), format::millis(*times.iter().max()?));
    parts.push(format!("<text class=\"words\" x=\"16\" y=\"24\">{caption}{}</text>\n</svg>", reveal_at(ANIMATION_S)));
    Some(parts.join("\n"))
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut text = String::new();
    std::io::stdin().read_to_string(&mut text)?;
    let (mut replay, mut model) = (Replay::read(&text)?, Model::default());
    replay.advance(Duration::MAX, &|| true);
    replay.tell(&mut model, true);
    let svg = svg(&model).ok_or("no file has reached all peers in this recording")?;
    std::io::stdout().write_all(svg.as_bytes())?;
    Ok(())
}
