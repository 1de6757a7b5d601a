//! A change of the metadata while it is made.

use super::image::{Image, Op};
use crate::ids::At;
use std::sync::Arc;

/// An image under change: operations are tried one after the other, each on what the earlier ones led to.
#[derive(Debug)]
pub(crate) struct Draft {
    base: Arc<Image>,
    changed: Option<Image>,
    ops: Vec<Op>,
    at: At,
}

impl Draft {
    /// Begins at `base`; the result will be placed at `at`.
    pub(crate) fn new(base: Arc<Image>, at: At) -> Self {
        Self {
            base,
            changed: None,
            ops: Vec::new(),
            at,
        }
    }

    /// Returns the image with everything pushed so far. Its place is `at` once anything was pushed.
    pub(crate) fn image(&self) -> &Image {
        self.changed.as_ref().unwrap_or(&self.base)
    }

    /// Returns where the result will be.
    pub(crate) fn at(&self) -> At {
        self.at
    }

    /// Returns whether nothing was pushed.
    pub(crate) fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// Adds operations made from [`Draft::image`].
    pub(crate) fn extend(&mut self, ops: Vec<Op>) {
        if ops.is_empty() {
            return;
        }
        let at = self.at;
        let base = &self.base;
        let image = self.changed.get_or_insert_with(|| Image {
            at,
            ..Image::clone(base)
        });
        for op in ops {
            image
                .assign(&op)
                .expect("an operation made from this image fits it");
            self.ops.push(op);
        }
    }

    /// Returns the operations.
    pub(crate) fn into_ops(self) -> Vec<Op> {
        self.ops
    }
}
