//! The topology graph: peers, links and messages from the event stream, drawn on a canvas. Animation frames are
//! requested only while something moves.

pub mod paint;
pub mod palette;
pub mod selection;

use std::collections::BTreeSet;

use dashboard::layout::overlay::{Overlay, Symbol};
use dashboard::layout::scene::{Graph, Scene, SelectionKind};
use dashboard::layout::{Point, Size, labels};
use dashboard::model::{Hop, Model};
use dashboard::route::Ripple;
use dashboard::{format, topology, views};
use leptos::html::Canvas;
use leptos::leptos_dom::helpers::{AnimationFrameRequestHandle, request_animation_frame_with_handle};
use leptos::prelude::*;
use shared::ids::PeerId;
use shared::wire::event::PeerState;
use wasm_bindgen::JsCast;
use wasm_bindgen::prelude::Closure;
use web_sys::{CanvasRenderingContext2d, HtmlCanvasElement, MediaQueryList, ResizeObserver};

use crate::components::peer_graph::palette::Palette;
use crate::components::peer_graph::selection::{draw_lasso, handle_click, handle_key, peer_at};
use crate::components::reactive::{click, dynamic, effect, memo, text};

#[derive(Debug)]
struct Layer {
    canvas: HtmlCanvasElement,
    context: CanvasRenderingContext2d,
}

/// The graph's rendering state. Messages have their own layer because drawing thousands of links takes longer than a
/// frame.
#[derive(Debug)]
struct Renderer {
    background: Layer,
    messages: Layer,
    palette: Option<Palette>,
    /// Whether the background layer is up to date.
    is_painted: bool,
    reduced_motion: bool,
    /// The canvas size, cached because reading it forces a page layout.
    size: Size,
    scene: Scene,
    graph: Graph,
    chosen: BTreeSet<PeerId>,
    pointed: SelectionKind,
    /// The points of the lasso selection in progress.
    lasso: Vec<Point>,
    requested: Option<AnimationFrameRequestHandle>,
}

pub type SelectedPeers = RwSignal<BTreeSet<PeerId>>;

/// Context: the peer whose neighbours the graph highlights, because its mark or row has the pointer or the focus.
#[derive(Clone, Copy, Default)]
pub(crate) struct Hovered(RwSignal<Option<PeerId>>);

impl Hovered {
    pub(crate) fn set(self, peer: Option<PeerId>) {
        if self.0.get_untracked() != peer {
            self.0.set(peer);
        }
    }
}

type RendererSlot = StoredValue<Option<Renderer>, LocalStorage>;

/// The topology graph. Its `data-peers` and `data-links` attributes count the peers and links drawn.
#[component]
pub fn PeerGraph(
    model: RwSignal<Model>,
    /// The file whose propagation trace is shown, if any.
    ripple: Signal<Option<Ripple>>,
    /// Whether the data may be out of date, in which case the graph is grey.
    stale: Signal<bool>,
    chosen: SelectedPeers,
    /// Whether the selection is of peers, a link or a server component.
    pointed: RwSignal<SelectionKind>,
) -> impl IntoView {
    marked_graph(model, ripple, stale, chosen, pointed, RwSignal::default(), Hovered::default())
}

/// Like [`PeerGraph`], with marks that replace those of the running peers.
pub(crate) fn marked_graph(
    model: RwSignal<Model>,
    ripple: Signal<Option<Ripple>>,
    stale: Signal<bool>,
    chosen: SelectedPeers,
    pointed: RwSignal<SelectionKind>,
    overlay: RwSignal<Overlay>,
    hovered: Hovered,
) -> impl IntoView {
    let (canvas, top_canvas) = (NodeRef::<Canvas>::new(), NodeRef::<Canvas>::new());
    let slot: RendererSlot = StoredValue::new_local(None);
    let drawn = RwSignal::new((0, 0));
    let graph = track_graph(model, ripple);
    let label = text(move || {
        let (peers, links) = drawn.get();
        label(peers, links)
    });

    effect(move || {
        if let Some((background, messages)) = canvas.get().zip(top_canvas.get()) {
            slot.set_value(open(background, messages));
            watch_size_and_theme(slot, drawn);
        }
    });
    effect(move || {
        canvas.get();
        top_canvas.get();
        model.with(|_| ());
        let hops = model.try_update_untracked(Model::take_hops).unwrap_or_default();
        let due = slot.try_update_value(|slot| {
            let graph = graph.read();
            let overlay = overlay.read();
            slot.as_mut().is_some_and(|renderer| renderer.update(&graph, &overlay, hops))
        });
        if due == Some(true) {
            request_frame(slot, drawn);
        }
    });
    effect(move || {
        stale.get();
        let chosen = chosen.get();
        let pointed = pointed.get();
        let hovered = hovered.0.get();
        slot.try_update_value(|slot| slot.as_mut().map(|renderer| renderer.select(chosen, pointed, hovered)));
        repaint(slot, drawn);
    });
    let on_click = click(move |event| handle_click(slot, chosen, pointed, &event));
    let hover = click(move |event| {
        if draw_lasso(slot, &event) {
            repaint(slot, drawn);
            return;
        }
        hovered.set(peer_at(slot, &event));
    });
    on_cleanup(move || {
        slot.try_update_value(|slot| slot.take().and_then(|renderer| renderer.requested).map(|frame| frame.cancel()));
    });
    view! {
        <canvas
            class="topology"
            data-testid="topology"
            role="img"
            aria-label=label
            data-peers=text(move || drawn.get().0.to_string())
            data-links=text(move || drawn.get().1.to_string())
            node_ref=canvas
            tabindex="0"
            on:click=on_click
            on:mousemove=hover
            on:pointerleave=move |_| hovered.set(None)
            on:keydown=move |event| handle_key(slot, model, chosen, pointed, &event)
        ></canvas>
        <canvas class="topology messages" aria-hidden="true" node_ref=top_canvas></canvas>
        {legend(graph, overlay)}
    }
}

fn legend(graph: Memo<Graph>, overlay: RwSignal<Overlay>) -> impl IntoView {
    let shown = memo(move || {
        let graph = graph.read();
        let overlay = overlay.read();
        let statuses = graph.legend().into_iter().filter(|status| !overlay.covers(*status)).map(Symbol::from);
        let marked = graph.topology.peers.iter().map(|(_, _, state, _)| *state).filter(|it| *it != PeerState::Origin);
        let kinds = [true, false].map(|is_local| marked.clone().any(|state| state.is_ours() == is_local));
        (overlay.legend.iter().copied().chain(statuses).collect::<Vec<_>>(), kinds)
    });
    let items =
        dynamic(move || shown.with(|(symbols, [local, remote])| views::legend::symbols(symbols, *local, *remote)));
    view! { <ul class="legend" aria-label="Legend" data-testid="legend">{items}<li class="link">"gossip link"</li></ul> }
}

fn track_graph(model: RwSignal<Model>, ripple: Signal<Option<Ripple>>) -> Memo<Graph> {
    // A trace changes with every event, whereas links and server components rarely change.
    let changes = memo(move || {
        let shows_trace = ripple.with(Option::is_some);
        model.with(|model| {
            if shows_trace {
                (model.frames(), Vec::new(), None)
            } else {
                (model.peer_changes(), topology::server_components(model, None), topology::last_entry(model))
            }
        })
    });
    memo(move || {
        changes.with(|_| ());
        ripple.with(|ripple| model.with_untracked(|model| topology::graph(model, ripple.as_ref())))
    })
}

impl Renderer {
    /// Also names the hovered peer and its neighbours in a native tooltip.
    fn select(&mut self, chosen: BTreeSet<PeerId>, pointed: SelectionKind, hovered: Option<PeerId>) {
        self.chosen = chosen;
        self.pointed = pointed;
        self.scene.hovered = hovered;

        let scene = &self.scene;
        let title = hovered.and_then(|peer| {
            let node = scene.nodes.get(&peer)?;
            let mut title = labels::caption(scene, node, &node.label);
            for (index, other) in scene.neighbours(peer).iter().filter_map(|it| scene.nodes.get(it)).enumerate() {
                title += if index == 0 { "\nLinked to " } else { ", " };
                title += &other.label;
            }
            Some(title)
        });
        self.background.canvas.set_title(&title.unwrap_or_default());
    }

    /// Applies a graph and starts animating `hops`. Returns whether a redraw is needed.
    fn update(&mut self, graph: &Graph, overlay: &Overlay, hops: impl IntoIterator<Item = Hop>) -> bool {
        let changed = self.graph != *graph || self.scene.overlay != *overlay;
        if changed {
            self.scene.overlay = overlay.clone();
            self.graph = graph.clone();
            self.arrange();
        }
        let now_ms = now_ms();
        let before = self.scene.particles.len();
        for hop in hops {
            self.scene.launch(now_ms, (hop.from, hop.to), hop.hops.unwrap_or(1), hop.fresh);
        }
        changed || self.scene.particles.len() > before
    }

    fn arrange(&mut self) {
        self.reduced_motion = media("(prefers-reduced-motion: reduce)").is_some_and(|list| list.matches());
        self.scene.show(&self.graph, self.size, self.reduced_motion);
        self.is_painted = false;
    }

    /// Draws one frame and returns whether another is needed.
    fn draw(&mut self) -> bool {
        let now_ms = now_ms();
        let nodes_move = self.scene.glides();
        let moves = self.scene.step(now_ms);
        let is_painted = std::mem::replace(&mut self.is_painted, true) && !nodes_move;
        if !is_painted {
            self.palette = Palette::of(&self.background.canvas);
        }
        if let Some(palette) = &self.palette {
            let (size, still) = (self.size, self.reduced_motion);
            let (chosen, pointed, lasso) = (&self.chosen, self.pointed, self.lasso.as_slice());
            let frame = paint::FrameParams { now_ms, size, still, chosen, pointed, lasso };
            if !is_painted {
                paint::background(&self.background.context, &self.scene, palette, frame);
            }
            paint::messages(&self.messages.context, &self.scene, palette, frame);
        }
        moves
    }

    /// Resizes the canvases to the screen's resolution, capped at two device pixels per CSS pixel.
    fn fit(&mut self) {
        let ratio = web_sys::window().map_or(1.0, |window| window.device_pixel_ratio()).clamp(1.0, 2.0);
        let shown = &self.background.canvas;
        let size = Size { width: shown.client_width().into(), height: shown.client_height().into() };
        self.size = size;
        self.scene.font_size = Palette::of(shown).map_or(0.0, |palette| palette.size);
        for Layer { canvas, context } in [&self.background, &self.messages] {
            canvas.set_width(round_pixels(size.width * ratio));
            canvas.set_height(round_pixels(size.height * ratio));
            if let Err(error) = context.set_transform(ratio, 0.0, 0.0, ratio, 0.0, 0.0) {
                leptos::logging::warn!("failed to scale the canvas: {error:?}");
            }
        }
        self.arrange();
    }
}

fn open(background: HtmlCanvasElement, messages: HtmlCanvasElement) -> Option<Renderer> {
    let layer = |canvas: HtmlCanvasElement| {
        let context = canvas.get_context("2d").ok().flatten()?.dyn_into().ok()?;
        Some(Layer { canvas, context })
    };
    let mut renderer = Renderer {
        background: layer(background)?,
        messages: layer(messages)?,
        palette: None,
        is_painted: false,
        reduced_motion: false,
        size: Size::default(),
        scene: Scene::default(),
        graph: Graph::default(),
        chosen: BTreeSet::new(),
        pointed: SelectionKind::default(),
        lasso: Vec::new(),
        requested: None,
    };
    renderer.fit();
    Some(renderer)
}

/// Schedules a redraw of both layers.
fn repaint(slot: RendererSlot, drawn: RwSignal<(u64, u64)>) {
    slot.try_update_value(|slot| slot.as_mut().map(|renderer| renderer.is_painted = false));
    request_frame(slot, drawn);
}

/// Requests an animation frame unless one is pending, and repeats while anything moves.
fn request_frame(slot: RendererSlot, drawn: RwSignal<(u64, u64)>) {
    let frame = move || {
        let moving = slot.try_update_value(|slot| {
            let renderer = slot.as_mut()?;
            renderer.requested = None;
            let moving = renderer.draw();
            Some((moving, count(renderer.scene.nodes.entries().len()), count(renderer.scene.links.len())))
        });
        let Some(Some((moving, peers, links))) = moving else { return };
        if drawn.get_untracked() != (peers, links) {
            drawn.set((peers, links));
        }
        if moving {
            request_frame(slot, drawn);
        }
    };
    slot.try_update_value(|slot| {
        if let Some(renderer) = slot.as_mut().filter(|renderer| renderer.requested.is_none()) {
            renderer.requested = request_animation_frame_with_handle(frame).ok();
        }
    });
}

/// Redraws on resize and on colour scheme changes until the component is unmounted.
fn watch_size_and_theme(slot: RendererSlot, drawn: RwSignal<(u64, u64)>) {
    let resized = Closure::<dyn FnMut()>::new(move || {
        // Draw immediately, because resizing clears a canvas.
        slot.try_update_value(|slot| {
            slot.as_mut().map(|renderer| {
                renderer.fit();
                renderer.draw()
            })
        });
        request_frame(slot, drawn);
    });
    let recoloured = Closure::<dyn FnMut()>::new(move || repaint(slot, drawn));
    let observer = ResizeObserver::new(resized.as_ref().unchecked_ref()).ok();
    let scheme = media("(prefers-color-scheme: dark)");
    slot.try_update_value(|slot| {
        if let (Some(observer), Some(renderer)) = (&observer, slot) {
            observer.observe(&renderer.background.canvas);
        }
    });
    if let Some(scheme) = &scheme {
        scheme.set_onchange(Some(recoloured.as_ref().unchecked_ref()));
    }
    let listeners = StoredValue::new_local((observer, scheme, resized, recoloured));
    on_cleanup(move || {
        listeners.try_update_value(|(observer, scheme, _, _)| {
            observer.as_ref().map(ResizeObserver::disconnect);
            scheme.as_ref().map(|scheme| scheme.set_onchange(None))
        });
    });
}

/// Returns the graph's label for screen readers.
fn label(peers: u64, links: u64) -> String {
    let (peers, links) = (format::counted(peers, "peer"), format::counted(links, "link"));
    format!(
        "Topology graph: {peers}, {links}. Use the arrow keys to select a peer or server component; hold \
         Shift for several peers"
    )
}

fn media(query: &str) -> Option<MediaQueryList> {
    web_sys::window()?.match_media(query).ok().flatten()
}

/// Returns the browser's monotonic clock in milliseconds.
pub fn now_ms() -> f64 {
    web_sys::window().and_then(|window| window.performance()).map_or(0.0, |clock| clock.now())
}

fn count(length: usize) -> u64 {
    u64::try_from(length).unwrap_or(u64::MAX)
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a canvas is no larger than a screen")]
fn round_pixels(pixels: f64) -> u32 {
    pixels.round().max(1.0) as u32
}
