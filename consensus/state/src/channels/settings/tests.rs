//! The table of settings, its values, and its reference page.

use super::*;

fn settings(values: &[(&str, &str)]) -> Settings {
    let parsed = values.iter().map(|(name, text)| {
        let setting = Setting::named(name).unwrap();
        (setting, setting.parse(text).unwrap_or_else(|| panic!("{name}={text} is refused")))
    });
    parsed.collect()
}

/// The tables of the reference page.
fn reference() -> Vec<String> {
    let row = |setting: &Setting| {
        let default = setting.described_default();
        format!("| `{}` | {default} | {} | {} |\n", setting.name(), setting.allowed(), setting.description())
    };
    let table = |(support, head): (Support, &str)| {
        let mut rows: Vec<_> = Setting::ALL.iter().filter(|one| one.support() == support).map(row).collect();
        rows.sort();
        format!("| setting | default | values | {head} |\n|---|---|---|---|\n{}\n", rows.concat())
    };
    let heads = [(Support::Honoured, "effect"), (Support::Stored, "why"), (Support::ReadOnly, "meaning")];
    heads.map(table).to_vec()
}

#[test]
fn the_reference_page_has_the_tables() {
    let page = include_str!("../../../../../docs/reference/settings.md");
    for table in reference() {
        assert!(page.contains(&table), "docs/reference/settings.md must have this table:\n{table}");
    }
}

/// The encoding lists settings in the order of the rows, so a row in the middle would change it.
#[test]
fn the_rows_are_in_order_and_their_defaults_are_allowed() {
    for (number, setting) in (1..).zip(Setting::ALL) {
        assert_eq!(setting.number(), number);
        assert_eq!(Setting::named(setting.name()), setting.can_change().then_some(*setting));
        if let Some(text) =
            setting.described_default().strip_prefix('`').and_then(|rest| rest.strip_suffix('`'))
        {
            assert_eq!(setting.default().map(|value| setting.text(&value)).as_deref(), Some(text));
        }
    }
}

/// Story: the nodes refused a ratio in Java's notation, so a copy of its topic lost all settings.
#[test]
fn a_value_is_described_as_it_was_set() {
    let values = [
        ("cleanup.policy", "compact", COMPACT),
        ("cleanup.policy", "compact,delete", COMPACT | DELETE),
        ("cleanup.policy", "", 0),
        ("max.message.bytes", "16777216", 16 << 20),
        ("message.timestamp.type", "LogAppendTime", LOG_APPEND_TIME),
        ("retention.bytes", "1", 1),
        ("retention.ms", "-1", -1),
        ("min.cleanable.dirty.ratio", "0.05", 50),
        ("min.cleanable.dirty.ratio", ".5", 500),
        ("min.cleanable.dirty.ratio", "0.500000", 500),
        ("min.cleanable.dirty.ratio", "0.9996", RATIO_MAX),
        ("min.cleanable.dirty.ratio", "1.0E-4", 0),
        ("compression.type", "zstd", 5),
        ("preallocate", "true", 1),
        ("leader.replication.throttled.replicas", "0:1,1:2", -1),
        ("leader.replication.throttled.replicas", "*", -1),
    ];

    for (name, text, number) in values {
        let setting = Setting::named(name).unwrap();
        let set = settings(&[(name, text), ("flush.ms", "7")]);
        let mut out = FieldWriter::new();
        let stored: Settings = FieldReader::new(out.put(&set).as_slice()).get("settings").unwrap();
        assert_eq!(stored, set);
        let value = stored.get(setting).unwrap();
        assert_eq!((setting.text(value).as_str(), stored.number(setting)), (text, number));
        assert!(setting.allows(value), "{name}={text}");
    }

    assert_eq!(Setting::CleanupPolicy.parse("delete, compact"), Some((COMPACT | DELETE).into()));
    assert_eq!(Setting::Preallocate.parse("TRUE"), Some(1.into()));
}

#[test]
fn other_values_are_refused() {
    let many = ["0:1"; 300].join(",");
    let refused = [
        ("cleanup.policy", "archive"),
        ("cleanup.policy", "delete,"),
        ("max.message.bytes", "16777217"),
        ("message.timestamp.type", "logappendtime"),
        ("retention.ms", "-2"),
        ("retention.ms", "7d"),
        ("min.cleanable.dirty.ratio", "1.1"),
        ("min.cleanable.dirty.ratio", "-0.5"),
        ("min.cleanable.dirty.ratio", "NaN"),
        ("delete.retention.ms", "-1"),
        ("retention.bytes", "9223372036854775808"),
        ("delete.unused.ms", "299999"),
        ("remote.log.copy.disable", "true"),
        ("remote.log.delete.on.disable", "true"),
        ("leader.replication.throttled.replicas", "0"),
        ("leader.replication.throttled.replicas", &many),
    ];

    for (name, text) in refused {
        assert_eq!(Setting::named(name).unwrap().parse(text), None, "{name}={text}");
    }

    for (setting, number) in
        [(Setting::CleanupPolicy, 4), (Setting::Preallocate, 2), (Setting::DirtyRatio, 1)]
    {
        assert!(!setting.allows(&number.into()), "{setting:?}");
    }
}

#[test]
fn segments_fit_the_size_limit_unless_their_size_is_set() {
    let bytes =
        |values: &[(&str, &str)]| EffectiveSettings(Cow::Owned(settings(values))).segment_bytes(1 << 20);
    assert_eq!(bytes(&[]), 1 << 20);
    assert_eq!(bytes(&[("retention.bytes", "100000000")]), 1 << 20);
    assert_eq!(bytes(&[("retention.bytes", "2000000"), ("local.retention.bytes", "1000000")]), 125_000);
    assert_eq!(bytes(&[("retention.bytes", "1")]), 64 << 10);
    assert_eq!(bytes(&[("retention.bytes", "1"), ("cleanup.policy", "compact")]), 1 << 20);
    assert_eq!(bytes(&[("retention.bytes", "1"), ("segment.bytes", "2000000")]), 2_000_000);
}
