//! Tests of the guard, and its verdict on this source tree.
#![cfg(test)]

mod adapters;
mod additions;
mod breaking;
mod compatible;
mod fixture;
mod released;
