//! Tests the driver together with the roster and the machines.

mod simulation;
