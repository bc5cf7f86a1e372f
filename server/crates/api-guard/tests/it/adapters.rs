//! Released items that live in a private `released` module, beside current types of the same name.

use crate::fixture::{assert_rejected, compare};

const BEFORE: &str = "pub mod push; pub fn version() -> u8 {}
    --- a/src/push.rs
    #[derive(Clone)] pub struct Options { pub name: String }
    impl Options { pub fn new() -> Self {} }
    pub struct Client;
    impl Client { pub fn push(&self, options: Options) {} pub fn close(self) {} }
    impl From<Options> for Client {}
    pub enum Outcome { Done }
    pub use Outcome as Result;
    pub fn run(client: &Client, options: &Options) -> Outcome {}";

const AFTER: &str = "pub mod push; mod released; #[doc(hidden)] pub mod request;
    #[doc(hidden)] pub use crate::released::root::*;
    --- a/src/request.rs
    pub struct Options { pub name: String, pub id: u64 }
    impl Options { pub fn new() -> Self {} }
    --- a/src/push.rs
    use crate::request;
    pub struct Client;
    impl Client { #[doc(hidden)] pub fn send(&self, options: request::Options) {} pub fn close(self) {} }
    pub enum Outcome { Done }
    #[doc(hidden)] pub use crate::released::push::*;
    --- a/src/released.rs
    pub(crate) mod push;
    pub(crate) mod root { pub fn version() -> u8 {} }
    use crate::push::{Client, Options};
    impl Client { pub fn push(&self, options: Options) {} }
    impl From<push::Options> for Client {}
    --- a/src/released/push.rs
    use crate::push::*;
    use crate::request::Options as Current;
    #[derive(Clone)] pub struct Options { pub name: String }
    impl Options { pub fn new() -> Options {} }
    impl From<Options> for Current {}
    impl From<Current> for Options {}
    pub use crate::push::Outcome as Result;
    pub fn run(client: &Client, options: &Options) -> Outcome {}";

#[test]
fn released_items_move_behind_a_hidden_glob() {
    compare(BEFORE, AFTER).unwrap();
    compare(BEFORE, &AFTER.replace("#[doc(hidden)] pub mod request", "mod request")).unwrap();
}

#[test]
fn the_current_type_does_not_stand_in_for_the_frozen_one() {
    assert_rejected(
        AFTER,
        &[
            ["use crate::request;", "use crate::request::{self, Options};", "a::push::Options: removed"],
            ["{Client, Options};", "Client; use crate::request::Options;", "a::push::Client: changed `fn push"],
            ["impl Options { pub fn new() -> Options {} }", "", "a::push::Options: removed `fn new() -> Self`"],
            ["From<push::Options>", "From<crate::request::Options>", "removed `impl From<a::push::Options>`"],
            ["#[doc(hidden)] pub use crate::released::push::*;", "", "a::push::run: removed"],
        ],
    );
}
