//! Imports every public Rust path of release 0.1.0 in `dashboard` and `web`.
//! Removing one fails the build. Never edit this list.
#![expect(unused_imports, reason = "resolving the imports is the check")]

use dashboard::api::{RestError as _, address as _, next_page as _, refusal as _};
use dashboard::film::Film as _;
use dashboard::format::{
    bytes as _, clock as _, counted as _, grouped as _, micros as _, millis as _, percent as _, quoted as _,
    seconds as _, short_file as _, whole_seconds as _,
};
use dashboard::html::inspector::{counters as _, files as _, links as _, part as _};
use dashboard::html::lab::{deadlocks as _, interleavings as _, lanes as _, log as _, race as _, turns as _};
use dashboard::html::upload::steps as _;
use dashboard::html::{
    entries as _, escaped as _, faults as _, lane as _, ledger as _, outcome as _, parts as _, peer as _, spread as _,
    state_word as _, strip as _, untold as _, way as _,
};
use dashboard::interleavings::{ORDERS as _, Order as _, may_go_on as _, run as _};
use dashboard::json::read as _;
use dashboard::lane::Lane as _;
use dashboard::layout::axis::Axis as _;
use dashboard::layout::scene::{
    HOP_MS as _, Node as _, Part as _, Particle as _, Pointed as _, Scene as _, Station as _, Told as _, Topology as _,
    Wave as _,
};
use dashboard::layout::{Point as _, Polar as _, Size as _, Slots as _, clockwise as _};
use dashboard::lessons::{LESSONS as _, Lesson as _, Progress as _, Seen as _, Step as _, still_down as _};
use dashboard::model::connection::Connection as _;
use dashboard::model::headline::Headline as _;
use dashboard::model::lab::{LabView as _, Lane as _, mood as _, words as _};
use dashboard::model::upload::{Meter as _, UploadPhase as _, left_s as _};
use dashboard::model::way::{Arrival as _, Step as _, Way as _, copies_on_their_way as _, reach_words as _};
use dashboard::model::{ApplyError as _, Hop as _, Model as _};
use dashboard::picture::{is_told as _, parts as _, topology as _};
use dashboard::place::{HOPS as _, Place as _, RIPPLE as _, Ripple as _, View as _};
use dashboard::replay::{Replay as _, ReplayError as _};
use dashboard::simulation::{Deed as _, PEERS as _, Setting as _, Simulation as _};
use dashboard::small_map::SmallMap as _;
use dashboard::terminal::way as _;
use web::address::{api as _, place as _, stream as _};
use web::app::App as _;
use web::components::badge::ConnectionBadge as _;
use web::components::changing::{
    Click as _, Flag as _, Part as _, Text as _, click as _, effect as _, flag as _, memo as _, news_at as _,
    part as _, rows as _, text as _,
};
use web::components::choice::Choice as _;
use web::components::commands::{Commands as _, Curl as _};
use web::components::file_row::{FileActions as _, FileRow as _, deeds as _, kept as _};
use web::components::focus::{
    first_in as _, focus as _, focus_unseen as _, named as _, show_soon as _, when_lost as _,
};
use web::components::lab_lanes::{LabLanes as _, LabLog as _, RaceTable as _};
use web::components::later::{Fetch as _, Later as _, Make as _};
use web::components::peer_graph::paint::{Moment as _, ground as _, messages as _};
use web::components::peer_graph::palette::Palette as _;
use web::components::peer_graph::pointing::choose as _;
use web::components::peer_graph::{Chosen as _, PeerGraph as _, now_ms as _};
use web::components::peer_row::{PeerActions as _, PeerRow as _};
use web::components::player::{AtEnd as _, Controls as _, Player as _};
use web::components::screen::Screen as _;
use web::components::upload::{UploadActions as _, UploadItem as _, UploadList as _, UploadPicker as _, collect as _};
use web::components::user_switch::UserSwitch as _;
use web::components::{self as _};
use web::heard::{Heard as _, now_ms as _};
use web::pages::calls::{Calls as _, Pace as _};
use web::pages::concurrency::Concurrency as _;
use web::pages::faults::Faults as _;
use web::pages::file::OneFile as _;
use web::pages::files::{Files as _, Listing as _};
use web::pages::header::Header as _;
use web::pages::inspector::{Inspector as _, ServerPart as _};
use web::pages::lessons::Lessons as _;
use web::pages::live::Live as _;
use web::pages::network::Peers as _;
use web::pages::simulator::Simulator as _;
use web::pages::time::Time as _;
use web::pages::uploads::{Uploading as _, Uploads as _};
use web::pages::{self as _};
use web::parts::{faults as _, files as _, lab as _, lessons as _, simulator as _, time as _};
use web::rest::upload::{Progress as _, Running as _, Target as _, new_key as _, start as _, whole as _};
use web::rest::{
    FilePage as _, act_on_peer as _, cancel_lab as _, delete_file as _, download as _, events as _, file_path as _,
    first_page as _, heal as _, history as _, holders as _, is_let_in as _, lab_run as _, leave_peer as _,
    list_files as _, make_fault as _, mend as _, peer_says as _, recording as _, share_file as _, shares as _,
    start_lab as _, start_peer as _, unshare as _,
};
use web::session::{Notice as _, Session as _, ahead_min as _};
use web::socket::{Listener as _, run as _};
use web::tasks::{Task as _, spawn as _};
use web::user::{curl_who as _, is_signed_in as _, remember as _, remembered as _, user_named as _};

fn main() {}
