//! Runs scripts in QuickJS.
