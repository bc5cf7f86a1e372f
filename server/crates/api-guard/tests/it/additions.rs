//! New items, which the guard rejects if they are visible.

use grapevine_api_guard::GuardError;

use crate::fixture::compare;

const RELEASED: &str = "
    pub mod open { pub struct S { pub x: u8, y: u8, /* field */ } impl S { pub fn old() {} } /* item */ }
    #[non_exhaustive] pub enum E { #[non_exhaustive] A { x: u8, /* variant field */ }, /* variant */ }
    pub trait T { fn old(); /* trait */ }";

/// Returns the new visible items after `text` is written at a place that `RELEASED` marks.
fn additions(place: &str, text: &str) -> Vec<String> {
    let edited = match place {
        "end" => format!("{RELEASED}\n{text}"),
        _ => RELEASED.replace(&format!("/* {place} */"), text),
    };
    assert_ne!(edited, RELEASED, "no place is called {place}");
    match compare(RELEASED, &edited) {
        Ok(()) => Vec::new(),
        Err(GuardError::Visible(additions)) => additions,
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn a_new_item_must_be_hidden() {
    for [place, text, message] in [
        ["item", "pub fn new() {}", "a::open::new"],
        ["item", "pub const NEW: u8 = 1;", "a::open::NEW"],
        ["item", "pub struct New { pub x: u8 }", "a::open::New"],
        ["item", "pub type New = u8;", "a::open::New"],
        ["item", "pub mod new { pub mod inner { pub fn f() {} } }", "a::open::new"],
        ["item", "impl S { pub fn new() {} }", "a::open::S: `fn new()`"],
        ["item", "impl S { pub async fn new(&self) {} }", "a::open::S: `async fn new(&self)`"],
        ["item", "impl S { pub const NEW: u8 = 1; }", "a::open::S: `const NEW: u8`"],
        ["field", "pub z: u8", "a::open::S: `field z: u8`"],
        ["variant", "B", "a::E: `variant B`"],
        ["variant field", "z: u8", "a::E: `variant-field A.z: u8`"],
        ["trait", "fn new() {}", "a::T: `provided fn new()`"],
        ["end", "pub use inner::New; mod inner { pub struct New; }", "a::New"],
        ["end", "pub use inner::*; mod inner { pub struct New; }", "a::New"],
        ["end", "pub use inner::New; #[doc(hidden)] pub mod inner { pub struct New; }", "a::New"],
    ] {
        assert_eq!(additions(place, text), [message], "{text}");
        assert_eq!(additions(place, &format!("#[doc(hidden)] {text}")), [""; 0], "{text}");
    }
}

#[test]
fn a_method_in_a_private_module_is_as_visible_as_its_type() {
    let method = "mod inner { impl crate::open::S { pub fn new() {} } }";
    assert_eq!(additions("end", method), ["a::open::S: `fn new()`"]);
    assert_eq!(additions("end", &method.replace("pub fn", "#[doc(hidden)] pub fn")), [""; 0]);
}

#[test]
fn a_new_crate_or_file_can_hide_itself() {
    for [start, message] in [["--- b/src/lib.rs", "b::f"], ["pub mod new;\n--- a/src/new.rs", "a::new"]] {
        assert_eq!(additions("end", &format!("{start}\npub fn f() {{}}")), [message]);
        assert_eq!(additions("end", &format!("{start}\n#![doc(hidden)]\npub fn f() {{}}")), [""; 0]);
    }
}

#[test]
fn items_that_the_documentation_does_not_show_are_accepted() {
    for text in [
        "pub(crate) fn f() {} impl open::S { pub(crate) fn new() {} fn private() {} }",
        "mod inner { pub struct New; impl New { pub fn f() {} } }",
        "#[doc(hidden)] pub struct New; impl New { pub fn f() {} }",
        "pub use inner::*; mod inner { #[doc(hidden)] pub struct New; }",
        "#[doc(hidden)] #[component] pub fn Row(label: String) {}",
        "#[cfg(test)] pub fn f() {}",
        "impl Clone for open::S { fn clone(&self) -> Self {} }",
    ] {
        assert_eq!(additions("end", text), [""; 0], "{text}");
    }
}

#[test]
fn a_comment_hides_nothing() {
    assert_eq!(additions("end", "/// hidden\n#[doc(alias = \"hidden\")] pub fn f() {}"), ["a::f"]);
}

#[test]
fn the_error_names_the_remedy() {
    let message = compare("pub fn f() {}", "pub fn f() {} pub fn g() {}").unwrap_err().to_string();
    assert!(message.contains("\na::g\n") && message.contains("`#[doc(hidden)] // internal`"), "{message}");
}
