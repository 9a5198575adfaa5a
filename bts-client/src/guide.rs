//! The programming guide.
//!
#![doc = include_str!("guide_links.txt")]
#![doc = include_str!("../guide/README.md")]

macro_rules! pages {
    ($($page:ident),*) => {$(
        #[doc = include_str!("guide_links.txt")]
        #[doc = include_str!(concat!("../guide/", stringify!($page), ".md"))]
        pub mod $page {}
    )*};
}

pages!(
    checked, clients, evidence, expiry, http, keys, large, locks, python, sealed, tasks, tuples,
    values, watches, workers
);
