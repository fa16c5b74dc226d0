//! The cost of a change does not depend on the number of channels.

use super::*;

/// Regression: each change copied all channels and their names, because readers share the catalogue. Beside 9,000
/// channels, a creation took 20 times the processor time of the first.
#[test]
fn a_change_copies_no_other_channel() {
    let mut catalogue = catalogue();
    let all: Vec<Generation> =
        (0..200).map(|number| created(&mut catalogue, &format!("c{number}"), 1)).collect();
    for generation in &all[..100] {
        end(&mut catalogue, *generation, 1);
    }

    let published = catalogue.clone();

    let new = created(&mut catalogue, "new", 1);
    opened(&mut catalogue, new);
    end(&mut catalogue, new, 1);

    let addresses = |catalogue: &Catalogue, generation| {
        let name = catalogue.name_of(generation).unwrap();
        let keys = [&catalogue.names, &catalogue.last_generations].map(|names| names.get_key_value(name));
        (name.as_ptr(), keys.map(|key| key.map(|(name, _)| name.as_ptr())))
    };
    let is_copied =
        |generation: &&Generation| addresses(&published, **generation) != addresses(&catalogue, **generation);
    assert_eq!(all.iter().filter(is_copied).count(), 0);
}

#[test]
fn readers_can_tell_deletions_from_other_changes() {
    let mut catalogue = catalogue();
    let first = catalogue.clone();
    let orders = created(&mut catalogue, "orders", 2);
    assert!(catalogue.has_kept_logs_since(&first));
    assert!(!first.has_kept_logs_since(&catalogue), "a fallback to an older catalogue");
    opened(&mut catalogue, orders);
    let active = catalogue.clone();

    delete(&mut catalogue, orders).unwrap();
    let deleting = catalogue.clone();
    created(&mut catalogue, "bills", 1);
    let since = |catalogue: &Catalogue| {
        [&first, &active, &deleting].map(|earlier| catalogue.has_kept_logs_since(earlier))
    };
    assert_eq!(since(&catalogue), [false, false, true]);

    closed(&mut catalogue, orders, 1);
    assert_eq!(since(&catalogue), [false; 3]);
}
