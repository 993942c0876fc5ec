//! `tinykv-playground`.

mod console;
mod fixture;
mod script;
mod terminal;
