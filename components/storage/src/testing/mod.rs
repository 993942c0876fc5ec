//! What only tests and simulations need.

pub mod hostile;
mod wrapper;

pub use self::wrapper::Wrapper;
