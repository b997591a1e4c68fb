//! Fuzzes the `ibnetdiscover` importer with arbitrary text.

#![no_main]

use rowen_topology::import::{Format, Options, import};

libfuzzer_sys::fuzz_target!(|text: &str| {
    if let Ok(imported) = import(Format::Ibnetdiscover, text, &Options::default()) {
        imported.inventory.fabric().expect("what was imported is sound").irregularities();
    }
});
