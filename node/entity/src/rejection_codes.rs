//! The macro that keeps the codes of a kind's rejections in one list.

/// Implements [`Rejection`](crate::Rejection) for an enum, and gives it the constant `CODES` for
/// [`Entity::REJECTIONS`](crate::Entity::REJECTIONS). A variant without a code does not compile, so the list is always complete.
///
/// ```
/// # mod berth_node { pub use berth_node_entity as entity; }
/// use berth_node::entity::{Rejection, rejection_codes};
///
/// #[derive(Debug, thiserror::Error)]
/// enum Refusal {
///     #[error("the seat is sold")]
///     Sold,
///     #[error("{0} holds the seat")]
///     HeldBy(String),
/// }
///
/// rejection_codes!(Refusal { Sold => "sold", HeldBy => "held" });
///
/// assert_eq!(Refusal::HeldBy("ann".into()).code(), "held");
/// assert_eq!(Refusal::CODES, ["sold", "held"]);
/// ```
#[macro_export]
macro_rules! rejection_codes {
    ($refusal:ident { $($variant:ident => $code:literal),+ $(,)? }) => {
        impl $refusal {
            /// The codes of all variants.
            #[allow(dead_code, unreachable_pub)]
            pub const CODES: &'static [&'static str] = &[$($code),+];
        }

        impl $crate::Rejection for $refusal {
            fn code(&self) -> &'static str {
                match self {
                    $(Self::$variant { .. } => $code,)+
                }
            }
        }
    };
}
