//! Changes that the guard rejects.

use grapevine_api_guard::{GuardError, check};

use crate::fixture::{assert_rejected, workspace};

#[test]
fn changed_fields() {
    assert_rejected(
        "pub struct S { pub x: u8, } pub struct T(pub u8, u8); pub struct Unit;",
        &[
            ["x: u8,", "x: u8, pub y: u8", "a::S: added `field y: u8`"],
            ["pub x: u8,", "", "a::S: removed `field x: u8`"],
            ["x: u8", "x: u16", "a::S: changed `field x: u8` to `field x: u16`"],
            ["x: u8,", "x: u8, y: u8", "a::S: gained a private field"],
            ["pub x", "pub(crate) x", "a::S: removed `field x: u8`"],
            ["pub struct S", "#[non_exhaustive] pub struct S", "`#[non_exhaustive]`"],
            ["struct S", "struct S<T>", "changed `struct` to `struct<T0>`"],
            ["(pub u8, u8)", "(u8, pub u8)", "a::T: removed `field 0: u8`"],
            ["Unit;", "Unit {}", "a::Unit: changed `exhaustive`"],
        ],
    );
}

#[test]
fn changed_variants() {
    assert_rejected(
        "pub enum E { A, B(u8), C { x: u8 }, #[non_exhaustive] D { y: u8 } } pub enum Code { One = 1 }",
        &[
            ["A,", "A, New,", "added `variant New`"],
            ["A,", "", "removed `variant A`"],
            ["B(u8)", "B(u8, u8)", "changed `variant B(0: u8)`"],
            ["x: u8", "x: u8, z: u8", "changed `variant C { x: u8 }`"],
            ["y: u8", "y: i8", "changed `variant-field D.y: u8`"],
            ["pub enum E", "#[non_exhaustive] pub enum E", "`#[non_exhaustive]`"],
            ["C {", "#[non_exhaustive] C {", "to `variant C { .. }`"],
            ["= 1", "= 2", "changed `variant One = 1`"],
        ],
    );
}

#[test]
fn changed_signatures() {
    assert_rejected(
        "pub const fn f<T: Copy>(x: &T) -> u8 {}
         pub struct S<T>(T);
         impl<T: Clone> S<T> { pub fn get(&self) {} pub const MAX: u32 = 1; }",
        &[
            ["x: &T", "x: &mut T", "a::f: changed"],
            ["x: &T", "x: &'static T", "a::f: changed"],
            ["x: &T", "x: &T, y: u8", "a::f: changed"],
            ["-> u8", "-> u16", "a::f: changed"],
            ["T: Copy", "T: Copy + Send", "a::f: changed"],
            ["T: Copy", "T: Copy, U", "a::f: changed"],
            ["const fn", "fn", "a::f: changed"],
            ["fn get", "async fn get", "to `async fn get(&self)"],
            ["&self", "&mut self", "to `fn get(&mut self)"],
            ["&self", "self", "to `fn get(self)"],
            ["T: Clone", "T: Clone + Ord", "changed `fn get"],
            ["pub fn get", "fn get", "removed `fn get"],
            ["pub fn get", "#[cfg(test)] pub fn get", "removed `fn get"],
            ["pub const MAX: u32 = 1;", "", "removed `const MAX: u32"],
        ],
    );
}

#[test]
fn removed_impls() {
    assert_rejected(
        "#[derive(Clone, thiserror::Error)] pub enum E { Io(#[from] std::io::Error) }
         impl Iterator for E { type Item = u8; }
         impl From<E> for String {}
         pub trait T {} impl<X: Copy> T for X {}",
        &[
            ["Clone,", "", "a::E: removed `impl Clone`"],
            [", thiserror::Error", "", "removed `impl std::fmt::Display`"],
            ["#[from]", "", "removed `impl From<std::io::Error>`"],
            ["Item = u8", "Item = i8", "changed `type Item = u8 in impl Iterator`"],
            ["impl From<E> for String {}", "", "removed `impl From<a::E> for String`"],
            ["X: Copy", "X: Copy + Send", "a::T: removed `impl<T0> a::T for T0 where T0: Copy`"],
        ],
    );
}

#[test]
fn changed_traits() {
    assert_rejected(
        "pub trait T: Send { type Out; fn needed(&self); fn given(&self) {} }",
        &[
            ["type Out;", "type Out; fn new();", "added `required fn new()`"],
            ["type Out;", "type Out; const N: u8;", "added `required const N: u8`"],
            ["type Out;", "type Out: Copy;", "changed `required type Out`"],
            ["given(&self) {}", "given(&self);", "to `required fn given(&self)`"],
            ["fn needed(&self);", "", "removed `required fn needed(&self)`"],
            [": Send", ": Send + Sync", "added `supertrait Sync`"],
            [": Send", "", "removed `supertrait Send`"],
        ],
    );
}

#[test]
fn types_that_change_behind_the_same_spelling() {
    assert_rejected(
        "use std::sync::Mutex; use one::Id; use leptos::prelude::*;
         pub mod one { pub struct Id; } pub mod two { pub struct Id; }
         const LEN: usize = 4; type Private<T> = Vec<T>;
         pub type Alias = u64; pub const C: i8 = 0; pub static S: char = 'a';
         pub fn f(a: Mutex<u8>, b: Id, c: [u8; LEN], d: Private<u8>, e: Signal<u8>) {}",
        &[
            ["std::sync::Mutex", "parking_lot::Mutex", "to `fn(parking_lot::Mutex<u8>"],
            ["one::Id", "two::Id", "a::two::Id"],
            ["= 4", "= 5", "[u8; 5]"],
            ["Vec<T>", "Box<T>", "Box<u8>"],
            ["leptos::prelude", "other", "other::Signal<u8>"],
            ["= u64", "= u32", "a::Alias: changed `type = u64` to `type = u32`"],
            ["C: i8", "C: u8", "a::C: changed"],
            ["S: char", "S: u8", "a::S: changed"],
        ],
    );
}

#[test]
fn lost_paths() {
    assert_rejected(
        "pub mod m { pub struct S; pub enum E {} pub fn m() {} }
         mod compat { pub use b_c::{deep::{self as nested}, Far as Near}; pub use std::io::Error; }
         #[doc(hidden)] pub use self::{compat::*, m as old, m::S as Old, m::E as Kind};
         --- b-c/src/lib.rs
         pub struct Far; pub mod deep; pub mod empty {}
         --- b-c/src/deep.rs
         pub const X: u8 = 0;",
        &[
            ["pub mod m", "mod m", "a::m::S: removed, or no longer public"],
            ["pub mod empty {}", "", "b_c::empty: removed"],
            ["pub fn m", "pub(crate) fn m", "a::old::m: removed"],
            ["m as old,", "", "a::old::S: removed"],
            ["compat::*,", "", "a::nested::X: removed"],
            ["pub use b_c", "use b_c", "a::Near: removed"],
            ["std::io", "std::fmt", "a::Error: changed `use std::io::Error`"],
            ["m::S as Old", "Near as Old", "a::Old: now names b_c::Far instead of a::m::S"],
            [", m::E as Kind};", "}; pub type Kind = m::E;", "a::Kind: now names another type"],
            ["pub struct S;", "pub struct New; pub type S = New;", "a::m::S: removed `struct`"],
        ],
    );
}

#[test]
fn changed_types_that_only_a_signature_exposes() {
    assert_rejected(
        "mod private { pub struct Inner { pub x: u8 } } pub fn f() -> private::Inner {}",
        &[["x: u8", "x: u16", "_::Inner: changed `field x: u8`"]],
    );
}

#[test]
fn changed_macro_output() {
    assert_rejected(
        "macro_rules! kinds {
             ($(#[$doc:meta])* $name:ident: $($variant:ident $(($($ty:ty),*))? = $code:expr;)*) => {
                 $(#[$doc])* pub enum $name { $($variant $(($($ty),*))?),* }
                 impl $name { pub fn code(&self) -> u8 { [$($code),*][0] } }
             };
         }
         kinds! { #[derive(Clone)] Kind: A = 1; B(u8, String) = 1 + 1; }",
        &[
            ["A = 1;", "A = 1; C = 3;", "a::Kind: added `variant C`"],
            ["u8, String", "u8", "changed `variant B(0: u8, 1: String)` to `variant B(0: u8)`"],
            ["-> u8", "-> u16", "changed `fn code(&self) -> u8`"],
            ["#[derive(Clone)]", "", "removed `impl Clone`"],
        ],
    );
}

#[test]
fn changed_component_props() {
    assert_rejected(
        "#[component] pub fn Row(#[prop(optional)] label: String) -> impl IntoView {}",
        &[
            ["label", "title", "a::RowProps: removed `field label: String`"],
            ["#[prop(optional)]", "", "a::Row: changed"],
            ["#[component]", "", "a::RowProps: removed"],
        ],
    );
}

#[test]
fn unreadable_input() {
    let root = workspace("pub mod missing;");
    let error = check(root.path(), "type a::S").unwrap_err();
    assert!(error.to_string().contains("missing.rs"), "{error}");
    assert!(matches!(check(root.path(), ""), Err(GuardError::Snapshot(1))));
    assert!(matches!(check(root.path(), "type a::S\n<<<<<<< HEAD"), Err(GuardError::Snapshot(2))));
}
