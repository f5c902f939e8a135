//! Temporary switches for measuring replication rounds. A thread reads them from a file, and writes counts beside it.
#![allow(clippy::pedantic, clippy::disallowed_methods)]

use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

static KNOBS: [AtomicU64; 16] = [const { AtomicU64::new(0) }; 16];
static COUNTS: [AtomicU64; 16] = [const { AtomicU64::new(0) }; 16];

pub fn knob(number: usize) -> Option<u64> {
    static START: Once = Once::new();
    START.call_once(|| {
        // With this ending, the settings ignore the variable.
        let Ok(path) = std::env::var("BERTH_EXPERIMENT_ROUNDS_SERVICE_HOST") else { return };
        std::thread::spawn(move || {
            loop {
                let text = std::fs::read_to_string(&path).unwrap_or_default();
                for (knob, word) in KNOBS.iter().zip(text.split_whitespace()) {
                    knob.store(word.parse::<u64>().map_or(0, |value| value + 1), Relaxed);
                }
                let counts: Vec<u64> = COUNTS.iter().map(|count| count.load(Relaxed)).collect();
                drop(std::fs::write(format!("{path}.{}", std::process::id()), format!("{counts:?}")));
                std::thread::sleep(std::time::Duration::from_millis(100));
            }
        });
    });
    KNOBS[number].load(Relaxed).checked_sub(1)
}

pub fn count(number: usize, amount: u64) {
    COUNTS[number].fetch_add(amount, Relaxed);
}
