//! `tinykv-playground`.

mod console;
mod script;
mod terminal;
