//! Types for the two kinds of offsets, so that they cannot be confused.

/// A byte position in the commit log. It counts from the first byte ever written, even after old files are deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PhysicalOffset(pub i64);

/// The number of an entry in a consume queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueOffset(pub i64);

macro_rules! offset {
    ($name:ident) => {
        impl $name {
            #[must_use]
            pub const fn get(self) -> i64 {
                self.0
            }

            /// This offset plus `by`, or the largest number if that overflows.
            #[must_use]
            pub const fn plus(self, by: i64) -> Self {
                Self(self.0.saturating_add(by))
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                self.0.fmt(formatter)
            }
        }

        impl From<i64> for $name {
            fn from(value: i64) -> Self {
                Self(value)
            }
        }
    };
}

offset!(PhysicalOffset);
offset!(QueueOffset);
