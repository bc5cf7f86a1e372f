//! Changes that break no released item.

use crate::fixture::assert_accepted;

#[test]
fn additions() {
    assert_accepted(
        "pub struct S; pub trait T { fn f(); } pub fn f() {}",
        "#[derive(Clone)] pub struct S; impl S { pub fn new() {} } impl T for S {} pub struct New;
         pub trait T { fn f() {} fn g() {} } pub const fn f() {}",
    );
}

#[test]
fn members_of_open_types() {
    assert_accepted(
        "#[non_exhaustive] pub struct S { pub x: u8 } pub struct P { pub x: u8, y: u8 }
         #[non_exhaustive] pub enum E { A } pub enum V { #[non_exhaustive] A { x: u8 } }",
        "#[non_exhaustive] pub struct S { pub x: u8, pub y: u8 } pub struct P { z: i8, pub x: u8, pub w: u8 }
         #[non_exhaustive] pub enum E { A, B } pub enum V { #[non_exhaustive] A { x: u8, y: u8 } }",
    );
}

#[test]
fn parameter_names_docs_and_lints() {
    assert_accepted(
        "pub struct S<'a>(&'a u8);
         impl<'a> S<'a> { pub fn f<'b, T: Copy + Send>(self, x: &'b T, y: fn(u8)) -> S<'a> {} pub fn g() {} }",
        "/// Docs.
         #[doc(hidden)] pub struct S<'s>(&'s u8);
         impl S<'_> { pub fn g() -> () {} }
         impl<'s> S<'s> {
             #[must_use] #[expect(unused)]
             pub fn f<'x, U>(mut self, mut z: &'x U, _: fn(n: u8),) -> Self where U: Send + Copy {}
         }",
    );
}

#[test]
fn private_and_test_items() {
    assert_accepted(
        "pub struct S; struct P; impl From<P> for S {} impl S { pub(crate) fn f() {} #[cfg(test)] pub fn g() {} }
         mod private { pub fn f() {} } #[cfg(test)] pub mod tests; #[cfg(test)] impl Clone for S {}",
        "pub struct S;",
    );
}

#[test]
fn a_module_moves_to_a_new_crate() {
    assert_accepted(
        "pub mod deploy; pub struct Config { pub plan: deploy::Plan }
         --- a/src/deploy.rs
         pub struct Plan { pub step: Step } pub enum Step { One } pub fn run(plan: &Plan) -> self::Step {}
         --- top/src/lib.rs
         pub use a::deploy as old; pub fn start(plan: a::deploy::Plan) {}",
        "pub use new_crate::deploy; pub struct Config { pub plan: new_crate::deploy::Plan }
         --- new-crate/src/lib.rs
         pub mod deploy; mod step { pub enum Stage { One } }
         --- new-crate/src/deploy.rs
         pub use crate::step::Stage as Step;
         pub struct Plan { pub step: super::step::Stage } pub fn run(plan: &Plan) -> Step {}
         --- top/src/lib.rs
         pub mod old { pub use new_crate::deploy::*; } pub fn start(plan: old::Plan) {}",
    );
}

#[test]
fn a_file_is_split() {
    assert_accepted(
        "pub mod overview;
         --- a/src/overview.rs
         use std::time::Duration;
         pub struct A { pub b: B } pub struct B; impl A { pub fn age(&self) -> Duration {} } impl Default for B {}",
        "pub mod overview; mod methods;
         --- a/src/overview.rs
         mod first; mod second; pub use self::{first::*, second::*};
         --- a/src/overview/first.rs
         use super::*; pub struct A { pub b: B }
         --- a/src/overview/second.rs
         use super::*; #[derive(Default)] pub struct B;
         --- a/src/methods.rs
         use std::time; impl crate::overview::A { pub fn age(&self) -> time::Duration {} }",
    );
}

#[test]
fn renames_that_keep_the_released_path() {
    assert_accepted(
        "pub struct A { pub x: u8 } pub enum B {} pub fn f(a: A, b: B) {} pub use f as g;",
        "pub struct NewA { pub x: u8 } pub type A = NewA; pub enum NewB {} pub use NewB as B;
         pub fn run(a: NewA, b: NewB) {} pub use run as f; pub fn g(a: A, b: B) {}",
    );
}

#[test]
fn other_spellings_of_a_type() {
    assert_accepted(
        "use std::io; use leptos::prelude::*;
         pub fn f(a: io::Error, b: Result<&[u8; 4], String>, c: Signal<u8>, d: &(dyn Send + Sync), e: anyhow::Error) {}
         pub fn g(a: std::time::Duration) {}",
        "use std::io::Error as Io; use leptos::prelude::Signal; use anyhow::anyhow;
         const LEN: usize = 4; type Outcome<'a, T, E = std::string::String> = core::result::Result<&'a T, E>;
         pub fn f(a: Io, b: Outcome<'_, [u8; LEN]>, c: Signal<u8>, d: &(dyn Sync + Send), e: anyhow::Error) {}
         pub fn g(a: ::core::time::Duration) {}",
    );
}

#[test]
fn generated_code_is_written_out() {
    assert_accepted(
        "use serde::Deserialize;
         macro_rules! id { ($name:ident) => { #[derive(Debug, Deserialize)] pub struct $name(pub u8); } } id!(Id);",
        "use std::fmt; pub struct Id(pub u8); impl fmt::Debug for Id {} impl<'de> serde::Deserialize<'de> for Id {}",
    );
}
