//! A metadata change that is being built.

use super::image::{Image, Op};
use crate::ids::At;
use std::sync::Arc;

/// An image that is being modified. Each operation is applied to the result of the earlier ones.
#[derive(Debug)]
pub(crate) struct Draft {
    base: Arc<Image>,
    changed: Option<Image>,
    ops: Vec<Op>,
    at: At,
}

impl Draft {
    /// Starts a draft from `base`. `at` is the position (controller epoch and version) of the
    /// resulting image.
    pub(crate) fn new(base: Arc<Image>, at: At) -> Self {
        Self {
            base,
            changed: None,
            ops: Vec::new(),
            at,
        }
    }

    /// Returns the image with all operations applied so far. Its position (controller epoch and
    /// version) is that of the base image until the first operation is added, and `at` afterwards.
    pub(crate) fn image(&self) -> &Image {
        self.changed.as_ref().unwrap_or(&self.base)
    }

    /// Returns the position (controller epoch and version) of the image that this draft produces.
    pub(crate) fn at(&self) -> At {
        self.at
    }

    /// Returns whether no operation was added.
    pub(crate) fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// Adds operations, which must have been computed from [`Draft::image`].
    pub(crate) fn extend(&mut self, ops: Vec<Op>) {
        if ops.is_empty() {
            return;
        }

        // Copy the image only once there is something to change.
        let image = self.changed.get_or_insert_with(|| Image {
            at: self.at,
            ..Image::clone(&self.base)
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
