//! Defines the handle of a folder: its own state, and the handle of the folder below, to which it
//! dereferences. So a call of a method of a higher folder does not compile.

/// Defines a handle that is cheap to clone, with an accessor for each field. `new` takes the layer
/// below and the field after `given`; the others begin with their default.
macro_rules! layer {
    (
        $(#[$doc:meta])*
        $name:ident($parts:ident) on $below:ty { $($vis:vis $field:ident: $kind:ty,)* }
        $(given { $(#[$given_doc:meta])* $given_vis:vis $given:ident: $given_kind:ty, })?
    ) => {
        $(#[$doc])*
        #[derive(Clone, Debug)]
        pub struct $name(std::sync::Arc<$parts>);

        #[derive(Debug)]
        struct $parts {
            below: $below,
            $($given: $given_kind,)?
            $($field: $kind,)*
        }

        impl $name {
            pub(crate) fn new(below: $below $(, $given: $given_kind)?) -> Self {
                Self($parts { below, $($given,)? $($field: Default::default(),)* }.into())
            }

            $($(#[$given_doc])* $given_vis fn $given(&self) -> &$given_kind { &self.0.$given })?
            $($vis fn $field(&self) -> &$kind { &self.0.$field })*
        }

        impl std::ops::Deref for $name {
            type Target = $below;

            fn deref(&self) -> &$below {
                &self.0.below
            }
        }

        impl AsRef<$crate::forward::ForwardLayer> for $name {
            fn as_ref(&self) -> &$crate::forward::ForwardLayer {
                self
            }
        }
    };
}
pub(crate) use layer;
