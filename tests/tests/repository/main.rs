//! Checks of the repository's own files: the import rules of the source, and the manual.

mod circles;
mod docs;
mod layers;
mod lists;
mod manual;
mod openapi;
mod options;
mod quotas;
