//! Tests of the guard, and its verdict on this source tree.
#![cfg(test)]

mod breaking;
mod compatible;
mod fixture;
mod released;
