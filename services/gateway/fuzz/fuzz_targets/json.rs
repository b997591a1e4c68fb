//! Checks that splicing a field into any accepted object gives an object with the same other members.

#![no_main]

use rowen_gateway::json::Object;

libfuzzer_sys::fuzz_target!(|text: &str| {
    if let Ok(mut object) = Object::parse(text) {
        object.remove(&["cache_salt"]);
        let before = object.text();
        object.set("cache_salt", "1");
        let after = object.text();
        let parsed = Object::parse(&before).expect("the text of an object is an object");
        assert!(parsed.members().eq(object.members().filter(|(key, _)| *key != "cache_salt")));
        // One more member can exceed the limit on members.
        if let Ok(spliced) = Object::parse(&after) {
            assert_eq!(spliced.get("cache_salt"), Some("1"));
        }
    }
});
